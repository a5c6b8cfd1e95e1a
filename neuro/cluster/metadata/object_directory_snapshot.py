"""Groups the shards of the object directory into snapshot chunks, and loads them back.

Each shard is a count followed by that many entries. Their order is preserved.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro import native

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


def gather_shards(shards: Iterable[bytes], size_bytes: int) -> Iterator[bytes]:
    """Concatenate shards into chunks of at least `size_bytes`, except for the last chunk."""
    gathered: list[bytes] = []
    total = 0
    for shard in shards:
        gathered.append(shard)
        total += len(shard)
        if total >= size_bytes:
            yield b"".join(gathered)
            gathered = []
            total = 0
    if gathered:
        yield b"".join(gathered)


def load_chunk(entries: native.MetadataTable, number: int, data: bytes) -> int:
    """Load one snapshot chunk, a run of consecutive shards, into the object directory.

    Args:
        number: Index of the first shard in `data`.

    Returns:
        The index of the first shard of the next chunk.

    Raises:
        ValueError: A shard is truncated.
    """
    at = 0
    while at < len(data):
        count = int.from_bytes(data[at : at + 4], "little")
        end = at + 4 + count * native.ENTRY_BYTES
        if end > len(data):
            raise ValueError("truncated metadata shard in the snapshot")
        entries.load_shard(number, data[at:end])
        number += 1
        at = end
    return number
