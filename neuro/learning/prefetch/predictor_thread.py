"""Runs the predictor on a worker thread, turning access records into prefetch candidates.

It is never on the request path: records are read within 1 s, and dropped if there are too many.
Clients are sampled and identified by a hash whose key changes daily. The thread sleeps about as
long as it works, so that the event loop does not wait for the GIL, and it never preempts the
engine's threads. It also loads and saves the successor table.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, TypeVar

from neuro import native
from neuro.engine.access_log_feed import RECORD
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.engine.work_budget import WorkBudget
from neuro.learning.prefetch.access_pattern_collector import ClientSampler
from neuro.learning.prefetch.predictors.active_model import ActiveModel
from neuro.learning.prefetch.predictors.model_card import ModelInvalid
from neuro.learning.prefetch.predictors.model_store import ModelStore
from neuro.learning.prefetch.predictors.online_predictor import Predictor
from neuro.learning.prefetch.predictors.successor_table import Access
from neuro.learning.prefetch.predictors.table_file import FILE_NAME, read_rows, write_rows
from neuro.learning.prefetch.url_eligibility import UrlTracker
from neuro.telemetry.schemas.prediction import RequestCounts
from neuro.telemetry.stat_declarations import copy_stats

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from neuro.engine.access_log_feed import AccessFeed
    from neuro.engine.settings import PredictionSettings
    from neuro.learning.prefetch.predictors.online_predictor import Candidate
    from neuro.native import Slab
    from neuro.telemetry.schemas.prediction import Accuracy

_log = logging.getLogger("neuro.learning")
_Item = TypeVar("_Item")

RECORDS_MAX: Final = 128
"""Records per tick during a burst. The work budget sets the sustained rate."""
SLICE: Final = 8
"""Records parsed before yielding to the event loop."""
PENDING_MAX: Final = 4_096
"""Requests that may wait for the next tick."""
REST_S: Final = 0.0005
"""The thread alternately works and sleeps for this long."""
ADDRESS_BYTES: Final = 16
DAY_S: Final = 24 * 3_600.0
SAVE_S_MIN: Final = 2.0
SAVE_S_MAX: Final = 600.0
SAVED_BYTES_PER_S: Final = 2_000
"""Write rate that determines the interval between saves, and thus what a crash can lose."""
REPORT_S: Final = 5.0
HORIZON_S_MIN: Final = 2.0
"""Shortest prediction horizon. With a shorter TTL, a prefetch cannot arrive in time."""
HORIZON_STEP: Final = 0.02
"""Relative change of the horizon per request, so that it adapts within a few hundred requests."""
HORIZON_WEIGHT_MIN: Final = 0.01
"""Minimum weight of a long TTL, so that the horizon also follows TTLs that increase."""
HORIZON_WEIGHT_MAX: Final = 4.0

_US_PER_S: Final = 1_000_000


class PredictorThread:
    """Worker that learns from access records and predicts the URLs that clients request next."""

    def __init__(self, settings: PredictionSettings, feed: AccessFeed, slab: Slab) -> None:
        self._slab = slab
        self.predictor = Predictor(settings.horizon_s)
        """Owned by the worker thread. `successor_table` lists what other threads may call."""
        self._excluded = settings.patterns.exclude or ()
        self.pages = UrlTracker(
            slab, self._excluded, lambda url: self.predictor.table.get_shared(url) is not None
        )
        self.on_access: Callable[[Access], None] = lambda _: None
        """Called with each request that peers should learn from too."""
        self._pending: list[Access] = []
        self._successors: list[Access] = []
        self.horizon_s = self._horizon_s_max = settings.horizon_s
        self._time_scale = settings.config.time_scale
        self._feed = feed
        self.work = feed.add_budget(WorkBudget("predictor", self._time_scale))
        self._sampler = ClientSampler(self.work, with_cookies=settings.patterns.cookies)
        self._with_cookies = settings.patterns.cookies
        self._requests = Counter[str]()
        self._subscription = feed.subscribe(RECORDS_MAX, self._pick, with_page_views=True)
        self._secret = b""
        self._day_ends_s = 0.0
        self._thread = ThreadPoolExecutor(
            1, thread_name_prefix="predict", initializer=_use_batch_scheduling
        )
        self._trained = ActiveModel(ModelStore(settings.models)) if settings.models else None
        self._file = settings.models / FILE_NAME if settings.models else None
        self._is_unsaved = self._is_closed = False
        self._save_due_s = self._report_due_s = 0.0
        self.report: Accuracy = self.predictor.report()
        self._thread.submit(self._load)

    def record(self, access: Access) -> None:
        """Queue a request for the next `tick`, or drop it if too many are waiting.

        The URL must have passed the privacy filters. Times are Unix time, without the time scale.
        """
        if len(self._pending) >= PENDING_MAX:
            self._requests["too_many"] += 1
            return
        self._requests["learned"] += 1
        self._adapt_horizon(access.lifetime_s * self._time_scale)
        access = access._replace(at_s=access.at_s * self._time_scale)
        self._pending.append(access)
        if successor := self.pages.sequences.predict_next(access.client, access.url, access.at_s):
            self._successors.append(access._replace(url=successor))

    def record_remote(self, access: Access) -> None:
        """Learn from a request that a peer has served, unless this node has enough of its own."""
        if not self.work.has_spare or len(self._pending) >= RECORDS_MAX:
            return
        if not find_secret(access.url.encode("latin-1"), self._excluded):
            self.work.take(1)
            self._pending.append(access._replace(at_s=time.time() * self._time_scale))

    async def tick(self) -> list[tuple[int, Candidate]]:
        """Learn from the new access records, and return (client, prefetch candidate) pairs."""
        now_s = time.monotonic()
        if now_s >= self._day_ends_s:
            self._day_ends_s = now_s + DAY_S
            self._secret = secrets.token_bytes(32)
            self._sampler.reseed()
        records = self._subscription.poll(RECORDS_MAX)
        for index, row in enumerate(RECORD.iter_unpack(records), 1):
            self._read(row)
            if index % SLICE == 0:
                await asyncio.sleep(0)  # Parsing a new page takes up to 1 ms.
        accesses, self._pending = self._pending, []
        is_save_due = self._is_unsaved and now_s >= self._save_due_s
        if not (accesses or is_save_due or now_s >= self._report_due_s):
            return []
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._work, accesses)

    def pop_successors(self) -> list[Access]:
        """Return and clear the sequential predictions of the last `tick`, such as the next video
        segment.

        Each is a copy of a client's request, with the URL replaced by the one that follows it.
        """
        found, self._successors = self._successors, []
        return found

    def count_requests(self) -> RequestCounts:
        """Return the number of client requests that the predictor used (`learned`) or skipped, by
        reason.
        """
        counts = copy_stats(RequestCounts, self._requests)
        counts["too_many"] += self._subscription.dropped
        return counts

    async def forget_urls(self, prefix: str) -> int:
        """Erase URLs with this prefix from memory and from disk, and return their number.

        Raises:
            OSError: The saved table can be neither replaced nor deleted.
        """
        self._discard_unread()
        self.pages.forget(prefix)
        self._pending = [each for each in self._pending if not each.url.startswith(prefix)]

        def forget() -> int:
            count = self.predictor.table.forget_urls(prefix)
            self._is_unsaved |= count > 0
            self._save()
            if self._is_unsaved and self._file is not None:
                for file in self._file.parent.glob(FILE_NAME + "*"):  # Including a partial one.
                    file.unlink()
            return count

        return await asyncio.get_running_loop().run_in_executor(self._thread, forget)

    async def forget_client(self, packed: bytes) -> bool:
        """Erase the session of a packed IP address, and return whether there was one.

        Aggregate statistics remain, because they do not identify the client.
        """
        # This mirrors `Address.hash` in zig/src/net/remote_address.zig.
        is_short = len(packed) < ADDRESS_BYTES
        address_hash = self._slab.hash(
            packed.ljust(ADDRESS_BYTES, b"\0") if is_short else packed[:8]
        )[0]
        client_id = self._client_id(address_hash)
        self._discard_unread()
        self.pages.sequences.forget_client(client_id)
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, self.predictor.forget_client, client_id)

    def close(self) -> None:
        """Unsubscribe, stop the worker thread and save the table. Blocks. Idempotent."""
        self._is_closed = True
        self._feed.unsubscribe(self._subscription)
        self._thread.shutdown(wait=True, cancel_futures=True)
        self._save()

    # ------------------------------------------------------------- helpers

    def _discard_unread(self) -> None:
        """Drop the records that have not been parsed, so that they cannot undo an erasure."""
        self._feed.drain()
        self._subscription.poll(RECORDS_MAX)

    def _pick(self, block: bytes) -> bytes:
        counts = native.count_visits(block, self._with_cookies)
        picked = self._sampler.pick(block, RECORDS_MAX)  # The queue would drop a larger block.
        counts["too_many"] = counts.pop("visit") - len(picked) // RECORD.size
        self._requests.update(counts)
        return picked

    def _read(self, row: tuple[Any, ...]) -> None:
        time_us, page_hash, address, _, handle, *_ = row
        client_id = self._client_id(address)
        page = self.pages.find(page_hash, handle, client_id)
        if page is None:
            self._requests["private_url"] += 1
            return
        at_s = time_us / _US_PER_S
        access = Access(
            client_id, page.url, at_s, page.size_bytes, page.lifetime_s, page.is_document
        )
        self.record(access)
        if self.work.share == 1:
            self.on_access(access._replace(is_shared=self.predictor.table.would_share(access)))

    def _adapt_horizon(self, lifetime_s: float) -> None:
        """Move the horizon toward the median TTL of the objects that clients miss.

        A prefetched object must be requested while it is fresh. Samples are weighted, because an
        object with half the TTL is missed twice as often.
        """
        if lifetime_s > 0:
            weight = max(HORIZON_WEIGHT_MIN, self.horizon_s / lifetime_s)
            step = HORIZON_STEP * min(HORIZON_WEIGHT_MAX, weight)
            share = 1 + step if lifetime_s > self.horizon_s else 1 - step
            self.horizon_s = min(self._horizon_s_max, max(HORIZON_S_MIN, self.horizon_s * share))

    def _client_id(self, address_hash: int) -> int:
        """Return the client's pseudonymous ID for the current day."""
        digest = blake2b(
            address_hash.to_bytes(8, "little"), key=self._secret, digest_size=8
        ).digest()
        return int.from_bytes(digest, "little") or 1

    # ------------------------------------------------------- worker thread

    def _work(self, accesses: list[Access]) -> list[tuple[int, Candidate]]:
        """Update the predictor and return candidates."""
        predictor, trained = self.predictor, self._trained
        predictor.horizon_s = self.horizon_s
        found: list[tuple[int, Candidate]] = []
        for access in self._pace(accesses):
            self._is_unsaved = True
            try:
                predictor.observe(access)
            except ModelInvalid as error:
                predictor.set_model(None)
                if trained is not None:
                    trained.reject(error)
            candidates = predictor.predict(access)  # This also calibrates the probabilities.
            if not access.is_remote:
                found += [(access.client, candidate) for candidate in candidates]
        if (now_s := time.monotonic()) >= self._report_due_s:
            self._report_due_s = now_s + REPORT_S
            if trained is None:
                self.report = predictor.report()
            else:
                trained.reload()
                predictor.set_model(trained.model)
                self.report = {**predictor.report(), "model": trained.describe()}
        if now_s >= self._save_due_s:
            self._save()
        return found

    def _load(self) -> None:
        try:
            for row in self._pace(read_rows(self._file) if self._file else ()):
                if find_secret(row.url.encode("latin-1"), self._excluded):
                    self._is_unsaved = True  # `patterns.exclude` has changed.
                else:
                    self.predictor.table.add(row)
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            self._is_unsaved = True
            _log.warning("saved successor table ignored", extra={"reason": str(error)})

    def _save(self) -> None:
        if self._file is None or not self._is_unsaved:
            return
        try:
            rows = self.predictor.table.list_shared()
            is_needed = bool(rows) or self._file.exists()
            size_bytes = write_rows(self._file, self._pace(rows)) if is_needed else 0
        except OSError as error:
            _log.warning("successor table not saved", extra={"reason": str(error)})
            pause_s = SAVE_S_MAX
        else:
            self._is_unsaved = False
            pause_s = min(SAVE_S_MAX, max(SAVE_S_MIN, size_bytes / SAVED_BYTES_PER_S))
        self._save_due_s = time.monotonic() + pause_s

    def _pace(self, items: Iterable[_Item]) -> Iterator[_Item]:
        """Yield the items, regularly releasing the GIL for the event loop."""
        rested_s = time.monotonic()
        for item in items:
            yield item
            if time.monotonic() - rested_s >= REST_S and not self._is_closed:
                time.sleep(REST_S)
                rested_s = time.monotonic()


def _use_batch_scheduling() -> None:
    """Switch this thread to SCHED_BATCH, so that it never preempts another thread.

    Its CPU share is unchanged. At a lower priority, it could be descheduled while holding the GIL
    and block the event loop.
    """
    with suppress(AttributeError, OSError):  # Not Linux, or not permitted.
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
