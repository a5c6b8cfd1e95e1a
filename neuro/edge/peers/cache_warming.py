"""Cache warming: a new node copies popular objects from peers before it serves clients.

The object directory has access counts by key hash. Only the nodes that served the requests know the
URLs, so the new node gets the key lists from them. Warming never contacts an origin: objects that
no node has are skipped.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from typing import TYPE_CHECKING, Annotated, Final, Protocol, runtime_checkable

from neuro.abi.constants import ACCESS, Outcome
from neuro.abi.records import FetchOutcome
from neuro.cluster.coordination.call_codec import at_most
from neuro.cluster.coordination.member_calls import Procedure
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.engine.access_log_feed import RECORD_BYTES, isolate_failure
from neuro.engine.cache.key import SITE_PREFIXES, has_implicit_vary, primary_of
from neuro.engine.work_budget import WorkBudget
from neuro.util.bounded_table import BoundedTable
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from neuro.cluster.metadata.control_plane_interfaces import Metadata
    from neuro.edge.peers.service import PeerService
    from neuro.engine.background_fetches import FetchResult

KEYS_MAX: Final = 8_192
KEY_BYTES_MAX: Final = 1_024
LIST_TIMEOUT_S: Final = scale_deadline(10.0)
LIST_POPULAR_KEYS: Final[Procedure[None, list[bytes]]] = Procedure(
    "list-popular-keys", None, Annotated[list[bytes], at_most(KEYS_MAX)], LIST_TIMEOUT_S
)
COPIES_AT_ONCE: Final = 16
"""Concurrent copies: enough to hide intercontinental latency without overloading the peers."""
POLL_S: Final = 0.25
STALL_S: Final = scale_deadline(3.0)
_RECORD: Final = ACCESS.select("object", "outcome")
_log = logging.getLogger("neuro.edge")


class RecentHits:
    """Tracker of recently hit cache keys, sampled from access records for cache warming."""

    def __init__(
        self,
        find_key: Callable[[int], bytes | None],
        metadata: Metadata,
        record_hits: Callable[[bytes, int, int], None] = lambda *_: None,
    ) -> None:
        """Create an empty tracker.

        Args:
            find_key: Returns the cache key for an object handle, or None if the object is gone.
            record_hits: Receives key hash, handle and hit count. It is needed because the object
                directory counts only the objects that it lists.
        """
        self._record_hits = record_hits
        self._find_key = find_key
        self.budget = WorkBudget("popular_keys")
        self._metadata = metadata
        self._keys: BoundedTable[bytes, None] = BoundedTable(KEYS_MAX)

    def pick(self, block: bytes) -> bytes:
        """Sample a block of access records and add its hits to the cluster's access counts.

        Always returns b"", so that the access feed queues nothing for this subscriber.
        """
        sample = self.budget.sample(len(block) // RECORD_BYTES)
        records = (_RECORD.unpack_from(block, index * RECORD_BYTES) for index in sample)
        handles = Counter(handle for handle, outcome in records if outcome != Outcome.MISS)
        for handle, times in handles.items():
            with isolate_failure:
                self._count_hits(handle, times * sample.step)
        return b""

    def _count_hits(self, handle: int, count: int) -> None:
        key = self._find_key(handle) if handle else None
        if key is None or len(key) > KEY_BYTES_MAX or not _is_site_key(key):
            return
        key_hash = hash_key(key)
        self._metadata.count_access(key_hash, count)
        self._record_hits(key_hash, handle, count)
        self._keys[key] = None

    def list_keys(self) -> list[bytes]:
        """Return the tracked cache keys, most recent first."""
        return list(reversed(self._keys))


def choose_keys(keys: Iterable[bytes], metadata: Metadata, budget_bytes: int) -> Iterator[bytes]:
    """Yield the primary keys to copy, most accessed first, up to `budget_bytes` in total.

    Keys that are not in the object directory are skipped.
    """
    held = [(key, entry) for key in keys if (entry := metadata.find(hash_key(key))) is not None]
    chosen = set()
    for key, entry in sorted(held, key=lambda both: -both[1].access_count):
        primary = primary_of(key)
        if _is_site_key(key) and primary not in chosen and entry.size_bytes <= budget_bytes:
            chosen.add(primary)
            budget_bytes -= entry.size_bytes
            yield primary


@runtime_checkable
class PeerCopier(Protocol):
    """The background fetches that cache warming needs."""

    def copy_from_peer(self, key: bytes) -> asyncio.Future[FetchResult] | None:
        """Start copying an object from a peer's cache. Returns None if that is not allowed."""


async def warm_up(
    peers: PeerService, fetcher: PeerCopier, metadata: Metadata, budget_bytes: int
) -> None:
    """Copy up to `budget_bytes` of popular objects from peers. Cancel it to limit the time."""
    await _wait_until_none(lambda: not peers.list_peers())
    lists = await peers.calls.call_each(peers.list_peers(), LIST_POPULAR_KEYS, None, LIST_TIMEOUT_S)
    candidates = {key: hash_key(key) for each in lists.results.values() for key in each}
    await _wait_until_none(lambda: sum(metadata.find(each) is None for each in candidates.values()))
    keys, copied = choose_keys(candidates, metadata, budget_bytes), 0

    async def copy() -> None:
        nonlocal copied
        for key in keys:
            if (started := fetcher.copy_from_peer(key)) is not None:
                result = await started
                copied += result.outcome == FetchOutcome.STORED

    try:
        await asyncio.gather(*(copy() for _ in range(COPIES_AT_ONCE)))
    finally:
        _log.info(
            "cache warming finished", extra={"objects": copied, "candidates": len(candidates)}
        )


async def _wait_until_none(count_missing: Callable[[], int]) -> None:
    """Wait until the count is 0 or stops falling.

    A formerly standalone node has only just begun to announce its objects.
    """
    fewest, stalled_s = count_missing(), 0.0
    while fewest and stalled_s < STALL_S:
        await asyncio.sleep(POLL_S)
        missing = count_missing()
        fewest, stalled_s = (missing, 0.0) if missing < fewest else (fewest, stalled_s + POLL_S)


def _is_site_key(key: bytes) -> bool:
    primary = primary_of(key)
    return primary.startswith(SITE_PREFIXES) and not has_implicit_vary(primary)
