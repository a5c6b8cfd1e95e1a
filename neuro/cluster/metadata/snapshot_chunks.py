"""The table of entries in pieces that a disk or a message likes: several shards in each.

Owns the border between shards: a count, then so many entries. Never changes their order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro import native

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


def gather_shards(shards: Iterable[bytes], size_bytes: int) -> Iterator[bytes]:
    """Pieces of at least so many bytes, but for the last; a piece ends with a shard."""
    gathered: list[bytes] = []
    total = 0
    for shard in shards:
        gathered.append(shard)
        total += len(shard)
        if total >= size_bytes:
            yield b"".join(gathered)
            gathered, total = [], 0
    if gathered:
        yield b"".join(gathered)


def load_piece(entries: native.MetadataTable, number: int, data: bytes) -> int:
    """Fills shards of an empty table, from `number` on; the number of the next one.

    Raises:
        ValueError: they are not whole.
    """
    at = 0
    while at < len(data):
        count = int.from_bytes(data[at : at + 4], "little")
        end = at + 4 + count * native.ENTRY_BYTES
        if end > len(data):
            raise ValueError("truncated metadata shard in the snapshot")
        entries.load_shard(number, data[at:end])
        number, at = number + 1, end
    return number
