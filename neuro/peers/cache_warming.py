"""A new node is warm: before it takes visitors it copies from the others what is asked for most.

Owns what a node counts for the group, and the order and bounds of the copying. The group's log has
the counts, of hashes; the URLs behind them only nodes know that were asked, and they tell a member
who wants them. No origin is asked for any of it: what no node has any more is left out.
"""

from __future__ import annotations

import asyncio
import logging
import random
import struct
from collections import Counter
from typing import TYPE_CHECKING, Final

from neuro.cache import Outcome
from neuro.cache.key import SITE_PREFIXES, is_otherwise, primary_of
from neuro.cluster.metadata.directory_api import hash_key
from neuro.engine.access_events import RECORD_BYTES
from neuro.proxy.fetch_result import Filling

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from neuro.cluster.metadata.directory_api import Metadata
    from neuro.peers.client import PeerSources
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.prefetch_request import AheadFetcher

KEYS_MAX: Final = 8_192
KEY_BYTES_MAX: Final = 1_024
LIST_BYTES_MAX: Final = KEYS_MAX * (KEY_BYTES_MAX + 1)
BLOCK_RECORDS_MAX: Final = 50
"""Looked at of what is drained ten times a second: 2 ms of the event loop a second at most."""
COPIES_AT_ONCE: Final = 16
"""Hides the way to another continent, and leaves the others' loops to their own visitors."""
POLL_S: Final = 0.25
QUIET_S: Final = 3.0
_ANSWER: Final = struct.Struct(
    "=40xQ6xB"
)  # object and outcome of nc_access in zig/include/neurocache.h
_log = logging.getLogger("neuro.edge")


class Demand:
    """The stored keys that this node's clients have asked for again, by a sample of answers."""

    def __init__(
        self,
        find_key: Callable[[int], bytes | None],
        metadata: Metadata,
        note_hits: Callable[[bytes, int, int], None] = lambda *_: None,
    ) -> None:
        """`find_key` gives the key of an object by its handle, while it is there; `note_hits` is
        told key hash, handle and count, for the log has counts only of what it lists."""
        self._note_hits = note_hits
        self._find_key = find_key
        self._metadata = metadata
        self._keys: dict[bytes, None] = {}

    def pick(self, block: bytes) -> bytes:
        """Counts some of a block of access records for the group; leaves none for a queue."""
        count = len(block) // RECORD_BYTES
        step = -(-count // BLOCK_RECORDS_MAX)
        sample = range(random.randrange(step), count, step)
        answers = (_ANSWER.unpack_from(block, index * RECORD_BYTES) for index in sample)
        handles = Counter(handle for handle, outcome in answers if outcome != Outcome.MISS)
        for handle, times in handles.items():
            key = self._find_key(handle) if handle else None
            if key is None or len(key) > KEY_BYTES_MAX or not _is_page(key):
                continue
            key_hash = hash_key(key)
            self._metadata.count_access(key_hash, times * step)
            self._note_hits(key_hash, handle, times * step)
            self._keys.pop(key, None)
            self._keys[key] = None
            if len(self._keys) > KEYS_MAX:
                del self._keys[next(iter(self._keys))]
        return b""

    def to_bytes(self) -> bytes:
        """A line for each key, the latest first."""
        return b"\n".join(reversed(self._keys))


def choose_keys(keys: Iterable[bytes], metadata: Metadata, room_bytes: int) -> Iterator[bytes]:
    """The primary keys of those that some node holds, by the group's counts, as far as they fit."""
    held = [(key, entry) for key in keys if (entry := metadata.find(hash_key(key))) is not None]
    chosen = set()
    for key, entry in sorted(held, key=lambda both: -both[1].access_count):
        primary = primary_of(key)
        if _is_page(key) and primary not in chosen and entry.size_bytes <= room_bytes:
            chosen.add(primary)
            room_bytes -= entry.size_bytes
            yield primary


async def warm_up(
    sources: PeerSources, fetcher: AheadFetcher, metadata: Metadata, room_bytes: int
) -> None:
    """Copies up to so many bytes; whoever has no more time for it cancels."""
    await _wait_until_none(lambda: sources.is_alone)
    lists = await sources.ask_wanted(LIST_BYTES_MAX)
    named = {key: hash_key(key) for text in lists for key in text.split(b"\n")[:KEYS_MAX] if key}
    await _wait_until_none(lambda: sum(metadata.find(each) is None for each in named.values()))
    keys, copied = choose_keys(named, metadata, room_bytes), 0

    async def copy() -> None:
        nonlocal copied
        ends: asyncio.Queue[FetchResult | None] = asyncio.Queue()
        for key in keys:
            if fetcher.copy(key, lambda own, result: ends.put_nowait(result)):  # noqa: ARG005
                result = await ends.get()
                copied += isinstance(result, Filling)

    try:
        await asyncio.gather(*(copy() for _ in range(COPIES_AT_ONCE)))
    finally:
        _log.info("cache warming finished", extra={"objects": copied, "candidates": len(named)})


async def _wait_until_none(count_missing: Callable[[], int]) -> None:
    """Or until they get no fewer: a node that was alone has only now begun to say what it holds."""
    fewest, quiet_s = count_missing(), 0.0
    while fewest and quiet_s < QUIET_S:
        await asyncio.sleep(POLL_S)
        missing = count_missing()
        fewest, quiet_s = (missing, 0.0) if missing < fewest else (fewest, quiet_s + POLL_S)


def _is_page(key: bytes) -> bool:
    primary = primary_of(key)
    return primary.startswith(SITE_PREFIXES) and not is_otherwise(primary)
