"""The slices of one site: found in the slab, joined while they arrive, or fetched from an origin.

Owns: one fetch for each slice at a time, however many want it; the manifest's beginning and its end
when an origin turns out to have another version. Never: which slices an answer needs
(sender.py), who is asked for them (origin_fetcher.py), what an origin's answer means
(neuro.cache.slices.slice_layout).
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.cache.key import primary_of
from neuro.cache.slices.slice_layout import (
    SliceCheck,
    UnsliceableKeys,
    slice_key,
    slice_plan,
    slice_span,
)
from neuro.errors import NeuroCacheError, SlabError, UpstreamBusy
from neuro.http.content.ranges import Span
from neuro.proxy.cache_fill import UNREAD_S_MAX, FillRun
from neuro.proxy.slices.origin_fetcher import SliceChanged, SliceJob, SliceSource
from neuro.proxy.slices.response_splitter import (
    SKIP_BYTES_MAX,
    CutBody,
    Flight,
    NoFill,
    SliceStream,
    Want,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.cache import CacheRequest, SlicePlan, StoredResponse, StorePlan
    from neuro.cache.request_outcome_types import Reply
    from neuro.clock import Clock
    from neuro.engine.background_tasks import BackgroundTasks
    from neuro.engine.settings import EdgeLimits
    from neuro.native import Fill, Object
    from neuro.proxy.cache_storage import CacheStorage
    from neuro.proxy.lookup_result import LookupResult
    from neuro.rules.response_transform import BodySource

CHANGE_TTL_MS: Final = 60_000
"""What changes twice in this time is not worth slices: a log that grows, or a server that makes up
another tag for each answer."""

TRIES_MAX: Final = 3
"""How often a slice is looked for that is evicted as soon as it is stored."""


@dataclass(frozen=True, slots=True)
class Held:
    """A slice that can be sent in this turn of the loop; `release` once it was."""

    handle: int
    pinned: Object | None = None

    def release(self) -> None:
        """Gives the pin back; a fill is kept by whoever fills it."""
        if self.pinned is not None:
            self.pinned.release()


class SliceStore:
    """Slices of one site."""

    def __init__(
        self,
        *,
        source: SliceSource,
        storage: CacheStorage,
        background: BackgroundTasks,
        limits: EdgeLimits,
        clock: Clock,
        notify_fill: Callable[[int], None],
    ) -> None:
        self.source = source
        self._storage = storage
        self._background = background
        self._limits = limits
        self._clock = clock
        self._notify_fill = notify_fill
        self._unsliceable = UnsliceableKeys()
        self._changes = UnsliceableKeys(ttl_ms=CHANGE_TTL_MS)
        self._wants: dict[bytes, Want] = {}  # by the key of the slice
        self._runs: dict[int, list[SliceStream]] = {}  # by the number of the manifest

    def refuses(self, request: CacheRequest) -> bool:
        """Whether this URL is known not to be one for slices, to all or to those who ask so."""
        now_ms = self._clock.monotonic_ms()
        keys = {request.key, request.flight_key}
        return any(self._unsliceable.holds(key, now_ms) for key in keys)

    def refuse(self, request: CacheRequest) -> None:
        """From now on it is, to those who ask so: what one person gets may not be kept."""
        self._unsliceable.add(request.flight_key, self._clock.monotonic_ms())

    # ---------------------------------------------------------------- manifests

    async def begin(
        self,
        plan: SlicePlan,
        request: CacheRequest,
        response: BodySource,
        marker: StoredResponse | None,
        mark: int,
    ) -> LookupResult | None:
        """Stores a manifest, and the slices that came with it as far as they are wanted; None:
        there is no room.

        `mark` is the newest purge when the origin was asked. With a result the response is taken.
        """
        manifest = plan.manifest
        if not await self._storage.store_manifest(manifest, request.key, mark):
            return None
        found = self._storage.acquire(manifest.key, marker)
        if found is None:
            return None
        if manifest.meta.groups:
            self._storage.record_groups(request.key, manifest.meta.groups)
        self.source.record_origin(found.stored, response.origin)
        span = _span_of(found.stored, plan.first, plan.last)
        run = SliceStream(plan.first, plan.last, CutBody(response, span))
        self._carry_out(found.stored, run, None, mark)
        own = slice_plan(found.stored, plan.first)
        if own is not None and not self._is_there(found.stored, plan.first):
            self._want(run, plan.first, own)
        return found

    def pin_manifest(self, handle: int) -> LookupResult | None:
        """Return the manifest with this handle, or None if it is gone. The caller releases it."""
        return self._storage.acquire_handle(handle)

    def is_current(self, manifest: StoredResponse) -> bool:
        """Whether new requests still find the slices of this manifest."""
        present = self._storage.acquire(manifest.key, None)
        if present is None:
            return False
        present.release()
        return present.stored.meta.slice_nonce == manifest.meta.slice_nonce

    def _end_manifest(self, job: SliceJob, result: SliceCheck) -> None:
        """Nobody begins with it any more, unless there is a newer one already."""
        known, now_ms = job.manifest, self._clock.monotonic_ms()
        primary = primary_of(known.key)
        if result is SliceCheck.REFUSED:
            self._unsliceable.add(primary, now_ms)
        if not self.is_current(known):
            return
        self._storage.delete((known.key,))
        if self._changes.holds(primary, now_ms):
            self._unsliceable.add(primary, now_ms)
        self._changes.add(primary, now_ms)

    # ------------------------------------------------------------------- slices

    def lacks(self, stored: StoredResponse, reply: Reply) -> bool:
        """Whether an origin will be asked for an answer: an end of what it gives is not here."""
        size = stored.meta.slice_bytes
        if not size or not (reply.length or reply.parts):
            return False
        spans = [span for _, span in reply.parts] or [Span(reply.offset, reply.length or 0)]
        ends = {place // size for span in spans for place in (span.offset, span.end - 1)}
        return not all(self._is_there(stored, number) for number in ends)

    def find(self, job: SliceJob, number: int) -> Held | None:
        """A slice that is stored."""
        plan = slice_plan(job.manifest, number)
        pinned = None if plan is None else self._storage.pin(plan.key)
        if plan is None or pinned is None:
            return None
        if pinned.body_length != plan.body_length:
            pinned.release()
            return None
        return Held(pinned.handle, pinned)

    async def find_sound(self, job: SliceJob, number: int) -> Held | None:
        """The same, checked where it is in doubt since a restart."""
        held, is_sound = self.find(job, number), False
        if held is None or held.pinned is None:
            return held
        try:
            is_sound = await self._storage.transfers.verify(held.pinned)
        finally:
            if not is_sound:
                held.release()
        return held if is_sound else None

    def find_gap(self, job: SliceJob, first: int, last: int) -> int | None:
        """The first of these slices that is neither stored nor on its way for certain."""
        number = first
        while number <= last:
            run = self._find_run(job, number)
            want = self._wants.get(slice_key(job.manifest, number) or b"")
            if run is not None and run.has_response:
                job.follow(run)
                number = run.last + 1
            elif want.run.has_response if want else self._is_there(job.manifest, number):
                number += 1
            else:
                return number
        return None

    async def take(self, job: SliceJob, number: int, last: int) -> Held | None:
        """A slice, stored or on its way; None: there is no room for it.

        `last` is the slice up to which the caller will want more.

        What this gives is good until the caller waits for something.

        Raises:
            SliceChanged: there is no such slice any more; the manifest is gone.
            UpstreamError: the origin gave no answer.
        """
        for _ in range(TRIES_MAX):
            held = await self.find_sound(job, number)
            if held is not None:
                return held
            is_joined = slice_key(job.manifest, number) in self._wants
            flight = self.prefetch(job, number, last)
            if flight is None:
                return None
            outcome = await asyncio.shield(flight)
            if is_joined and isinstance(outcome, UpstreamBusy):
                continue  # somebody else has no more connections: it is asked for in our own name
            if isinstance(outcome, SliceChanged) and job.is_begun and not outcome.is_certain:
                continue  # it was asked for by somebody who could begin anew
            if isinstance(outcome, NeuroCacheError):
                raise outcome
            if outcome is NoFill.NO_SPACE:
                return None
            if isinstance(outcome, FillRun) and outcome.is_open:
                return Held(outcome.handle)
        return None

    def prefetch(self, job: SliceJob, number: int, last: int) -> asyncio.Future[Flight] | None:
        """A fetch of a slice that is not stored, begun unless it is under way.

        It goes on with the slices up to `last` as they are asked for.
        """
        plan = slice_plan(job.manifest, number)
        if plan is None:
            return None
        want = self._wants.get(plan.key)
        if want is None or not want.run.has_response:
            run = self._find_run(job, number)
            if run is not None and (want is None or run.has_response):
                want = self._want(run, number, plan)
        if want is None:
            want = self._want(self._request_range(job, number, last), number, plan)
        job.follow(want.run)
        return want.flight

    def _request_range(self, job: SliceJob, number: int, last: int) -> SliceStream:
        wanted = _span_of(job.manifest, number, last)
        mark = min(self._storage.purges.mark, job.found.mark)

        async def request_range() -> CutBody:
            return CutBody(await self.stream(job, wanted), wanted)

        run = SliceStream(number, last)
        self._carry_out(job.manifest, run, request_range, mark)
        return run

    def pass_by(self, job: SliceJob, number: int) -> None:
        """This slice is stored: an answer that stopped well before it is of no more use."""
        run = job.run
        if run is not None and number - run.number > self._reach(job):
            job.leave()

    async def read_on(self, job: SliceJob, wanted: Span) -> CutBody:
        """Bytes for one client, past the slab: out of the answer that it follows where that has
        them, because another one may be in another version.

        Raises:
            SliceChanged, UpstreamError: as `take`.
        """
        run = job.run
        if run is not None and (wanted.end - 1) // job.manifest.meta.slice_bytes <= run.last:
            body = await run.take_body(wanted.offset)
            if body is not None:
                return body
        return CutBody(await self.stream(job, wanted), wanted)

    async def stream(self, job: SliceJob, wanted: Span) -> BodySource:
        """These bytes from an origin.

        Raises:
            SliceChanged, UpstreamError: as `take`.
        """
        try:
            response, is_disputed = await self.source.fetch_range(job, wanted)
        except SliceChanged as error:
            self._end_manifest(job, error.verdict)
            raise
        if is_disputed:  # no second question can be relied on: from now on one answer has it all
            self._end_manifest(job, SliceCheck.REFUSED)
        return response

    def _find_run(self, job: SliceJob, number: int) -> SliceStream | None:
        """An answer under way that has this slice next, or a little later if what lies between is
        there already; the one that the client follows before all others."""
        runs = self._runs.get(job.manifest.meta.slice_nonce, ())
        for run in sorted(runs, key=lambda run: run is not job.run):
            if not run.is_open or not run.number <= number <= run.last:
                continue
            between = range(run.number, number)
            if len(between) > self._reach(job):
                continue
            if all(self._is_there(job.manifest, skipped) for skipped in between):
                return run
        return None

    def _is_there(self, manifest: StoredResponse, number: int) -> bool:
        """Whether a slice is stored or on its way."""
        key = slice_key(manifest, number)
        pinned = None if key is None or key in self._wants else self._storage.pin(key)
        if pinned is not None:
            pinned.release()
        return pinned is not None or key in self._wants

    def _reach(self, job: SliceJob) -> int:
        return SKIP_BYTES_MAX // job.manifest.meta.slice_bytes

    def _want(self, run: SliceStream, number: int, plan: StorePlan) -> Want:
        want = self._wants[plan.key] = run.want(number, plan)

        def end(flight: asyncio.Future[Flight]) -> None:
            is_filling = not flight.cancelled() and isinstance(flight.result(), FillRun)
            if not is_filling and self._wants.get(plan.key) is want:
                del self._wants[plan.key]

        want.flight.add_done_callback(end)
        return want

    def _carry_out(
        self,
        manifest: StoredResponse,
        run: SliceStream,
        request_range: Callable[[], Awaitable[CutBody]] | None,
        mark: int,
    ) -> None:
        primary, nonce = primary_of(manifest.key), manifest.meta.slice_nonce

        async def start(plan: StorePlan, part: BodySource) -> FillRun | None:
            fill = await self._open(plan)
            return None if fill is None else self._start(plan, fill, part, primary, mark)

        def end(_task: asyncio.Task[None]) -> None:
            run.end()  # a task that is cancelled before its first step has done nothing
            runs = self._runs[nonce]
            runs.remove(run)
            if not runs:
                del self._runs[nonce]

        self._runs.setdefault(nonce, []).append(run)
        self._background.spawn(run.fill(request_range, start)).add_done_callback(end)

    async def _open(self, plan: StorePlan) -> Fill | None:
        if self._storage.fill_count >= self._limits.fills_max:
            return None
        try:
            return await self._storage.begin(plan)
        except SlabError:
            return None

    def _start(
        self, plan: StorePlan, fill: Fill, response: BodySource, primary: bytes, mark: int
    ) -> FillRun:
        def end(run: FillRun, _is_stored: bool) -> None:
            self._storage.end()
            self._storage.remove_run(primary, run)
            self._wants.pop(plan.key, None)

        run = FillRun(
            response,
            fill,
            plan.as_stored(),
            transfers=self._storage.transfers,
            marker=None,
            is_shared=False,
            notify=self._notify_fill,
            charge=self._storage.charge,
            on_end=end,
            on_overflow=lambda: None,
            unread_idle_s_max=UNREAD_S_MAX,  # fetched ahead: its reader is on the way
        )
        self._storage.add_run(primary, run, mark)
        return run


def _span_of(manifest: StoredResponse, first: int, last: int) -> Span:
    """Where these slices lie."""
    size, total = manifest.meta.slice_bytes, manifest.meta.complete_length
    start = slice_span(first, size, total).offset
    return Span(start, slice_span(last, size, total).end - start)
