"""Answers put together from slices: which ones, in which order, how far ahead.

Owns: the walk over the slices of an answer, how many are fetched ahead of its client; what happens
when one cannot be had. Never copies a stored byte: the engine sends from the slab. A slow client
holds the slices that it is being sent, at most two.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from typing import TYPE_CHECKING, Final

from neuro.cache import Outcome, build_reply
from neuro.cache.slices.slice_layout import is_manifest, pieces_of
from neuro.errors import NeuroCacheError, UpstreamError
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.content.ranges import Span
from neuro.peers.inbound_request import is_lookup, peer_operation
from neuro.proxy.cache_fill import FillRun
from neuro.proxy.cached_response_sender import frame_reply, send_reply
from neuro.proxy.slices.origin_fetcher import SliceChanged, SliceJob
from neuro.proxy.synthetic_responses import send_origin_error

if TYPE_CHECKING:
    from neuro.cache import CacheRequest, Reply
    from neuro.clock import Clock
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.slices.response_splitter import Flight
    from neuro.proxy.slices.storage import SliceStore

_log = logging.getLogger("neuro.edge")

AHEAD_BYTES_MAX: Final = 16 << 20
"""Fetched ahead of one client, of what it has taken as much again: enough for a line that is far
and fast, and a client who leaves has cost the origin at most twice what it got."""

LOOK_COUNT_MAX: Final = 256
"""Slices that are looked for before an answer with all of them begins: a few milliseconds."""

GAPS_MAX: Final = 4
"""Of several ranges as many are begun at once: who leaves has cost no more than that."""

HEAD_WAIT_S: Final = 0.5

_BODILESS: Final = frozenset((204, 304))


class SliceSender:
    """Answers the requests of one site for what is kept in slices."""

    def __init__(self, store: SliceStore, clock: Clock, stored_bytes_max: int) -> None:
        self._store = store
        self._clock = clock
        self._stored_bytes_max = stored_bytes_max  # by one answer: it may not fill the slab

    async def reply(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        found: LookupResult | None,
        reply: Reply,
        outcome: Outcome,
    ) -> None:
        """Answers from what was found, which may be a manifest.

        Raises:
            SliceChanged: nothing was said yet, and the manifest is gone: look again.
        """
        if found is None or not is_manifest(found.stored):
            send_reply(exchange, reply, 0 if found is None else found.handle, outcome=outcome)
            return
        try:
            await self._respond(exchange, request, found, reply, outcome)
        except UpstreamError as error:
            send_origin_error(exchange, error, now_s=self._clock.wall_s())

    async def resume(self, exchange: ClientExchange, request: CacheRequest) -> None:
        """Send `exchange.remainder`, in the version of its manifest.

        If the manifest has been purged or replaced, the bytes are not stored, because no later
        request could find them.
        """
        remainder = exchange.remainder
        found = None if remainder is None else self._store.pin_manifest(remainder[0])
        if remainder is None or found is None:
            exchange.abort()
            return
        meta = found.stored.meta
        job = SliceJob(
            exchange.request, request.for_coding_of(meta).for_all(meta.vary_names), found
        )
        job.is_begun = True
        try:
            may_store = self._store.is_current(found.stored)
            await self._send(exchange, job, [remainder[1]], may_store=may_store)
        finally:
            job.leave()
            found.release()

    async def _respond(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        found: LookupResult,
        reply: Reply,
        outcome: Outcome,
    ) -> None:
        """Answers with `reply`, which was made from the manifest; the caller keeps it pinned."""
        is_head = exchange.request.method == b"HEAD"
        if is_head or reply.status in _BODILESS or reply.length == 0:
            exchange.send_headers(reply.status, reply.fields, length=reply.length, outcome=outcome)
            return
        meta = found.stored.meta
        job = SliceJob(
            exchange.request, request.for_coding_of(meta).for_all(meta.vary_names), found
        )
        if peer_operation(exchange.request) is not None:
            await self._relay(exchange, job, reply, outcome)
            return
        try:
            await self._serve_client(exchange, request, job, reply, outcome)
        finally:
            job.leave()

    async def _serve_client(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        job: SliceJob,
        reply: Reply,
        outcome: Outcome,
    ) -> None:
        """From slices that are stored, on their way, or asked for now."""
        size = job.manifest.meta.slice_bytes
        spans = [span for _, span in reply.parts] or [Span(reply.offset, reply.length or 0)]
        start, last = spans[0].offset, (spans[0].end - 1) // size
        number = start // size
        if number != last or len(spans) > 1:
            await self._begin_rest(job, spans, is_whole=reply.status == 200)
        held = await self._store.find_sound(job, number)
        if held is None and outcome is Outcome.HIT:
            status = CacheStatus(forward=b"partial", is_stored=True, detail=b"slice")
            reply = build_reply(request, job.manifest, self._clock.wall_s(), status)
            outcome = Outcome.MISS
        items, fields, length = frame_reply(reply)
        held = held or await self._store.take(job, number, last)
        try:
            if held is not None and _is_inside(items, size):
                exchange.send_object(
                    held.handle,
                    reply.status,
                    fields,
                    length=length,
                    offset=start % size,
                    outcome=outcome,
                )
                return
            exchange.start(reply.status, fields, length=length, outcome=outcome)
            job.is_begun = True
        finally:
            if held is not None:
                held.release()
        await self._send(exchange, job, items)

    async def _begin_rest(self, job: SliceJob, spans: list[Span], *, is_whole: bool) -> None:
        """Asks for what is missing first, before anything is said: a file that has changed is
        noticed in time, and whoever gets a head gets the body.

        Who wants a range starts at once all the same where the origin takes its time, and leaves
        before its end more often than not: only what is near is looked for.
        """
        size = job.manifest.meta.slice_bytes
        reach = LOOK_COUNT_MAX if is_whole else AHEAD_BYTES_MAX // size
        flights = []
        for span in spans:
            first, last = span.offset // size, (span.end - 1) // size
            gap = self._store.find_gap(job, first, min(last, first + reach))
            flight = None if gap is None else self._store.prefetch(job, gap, last)
            if flight is not None and gap != spans[0].offset // size:  # which is waited for anyway
                flights.append(flight)
            if len(flights) == GAPS_MAX:
                break
        if flights:
            await asyncio.wait(flights, timeout=None if is_whole else HEAD_WAIT_S)
        for flight in flights:
            outcome = flight.result() if flight.done() else None
            if isinstance(outcome, NeuroCacheError if is_whole else SliceChanged):
                raise outcome

    async def _relay(
        self, exchange: ClientExchange, job: SliceJob, reply: Reply, outcome: Outcome
    ) -> None:
        """Another node keeps slices of its own: to look for ours finds nothing, and what it asks us
        to fetch passes by."""
        if is_lookup(exchange.request):
            exchange.send_headers(reply.status, reply.fields, length=reply.length, outcome=outcome)
            return
        response = await self._store.stream(job, Span(reply.offset, reply.length or 0))
        try:
            exchange.start(reply.status, reply.fields, length=reply.length, outcome=outcome)
            while data := await response.read():
                await exchange.write(data)
            exchange.finish()
        except UpstreamError as error:
            _log.info("relayed range response interrupted", extra={"reason": str(error)})
            exchange.abort()
        finally:
            response.close()

    async def _send(
        self,
        exchange: ClientExchange,
        job: SliceJob,
        items: list[bytes | Span],
        *,
        may_store: bool = True,
    ) -> None:
        """The body; what breaks on the way cuts the client, who must not take it for the whole."""
        walk = _Walk(self._store, job, self._stored_bytes_max if may_store else 0)
        try:
            for item in items:
                if isinstance(item, bytes):
                    await exchange.write(item)
                else:
                    await walk.send(exchange, item)
            exchange.finish()
        except (SliceChanged, UpstreamError) as error:
            _log.info("sliced response interrupted", extra={"reason": str(error)})
            exchange.abort()


class _Walk:
    """The slices of one answer, one after another."""

    def __init__(self, store: SliceStore, job: SliceJob, stored_bytes_max: int) -> None:
        self._store = store
        self._job = job
        self._slice_bytes = job.manifest.meta.slice_bytes
        self._may_store_bytes = stored_bytes_max
        self._ahead_count = 1
        self._requested = -1  # up to this slice all are stored or under way

    async def send(self, exchange: ClientExchange, span: Span) -> None:
        """All bytes of a span."""
        at, self._requested = span.offset, span.offset // self._slice_bytes - 1
        last = (span.end - 1) // self._slice_bytes
        for piece in pieces_of(span, self._slice_bytes):
            self._read_ahead(piece.number, last)
            held = await self._store.find_sound(self._job, piece.number)
            if held is None and piece.number <= self._requested:
                held = await self._store.take(self._job, piece.number, last)
            if held is None:
                await self._pass(exchange, Span(at, span.end - at))
                return
            try:
                exchange.put_object(held.handle, piece.offset, piece.length)
            finally:
                held.release()
            at += piece.length
            await exchange.wait_writable(self._slice_bytes)
            if self._ahead_count * self._slice_bytes < AHEAD_BYTES_MAX:
                self._ahead_count += 1

    def _read_ahead(self, number: int, last: int) -> None:
        """Asks for this slice and some that follow, as far as one answer may store.

        What several clients read at once is stored for them further than that: each would have to
        ask for it else.
        """
        until = min(last, number + self._ahead_count)
        while self._requested < until:
            following = self._requested + 1
            held = self._store.find(self._job, following)
            if held is not None:
                held.release()
                self._store.pass_by(self._job, following)
            elif self._may_store_bytes <= 0 and not self._job.is_in_company:
                return
            else:
                self._may_store_bytes -= self._slice_bytes
                flight = self._store.prefetch(self._job, following, last)
                if flight is not None:
                    flight.add_done_callback(functools.partial(self._record, following))
            self._requested = following

    def _record(self, number: int, flight: asyncio.Future[Flight]) -> None:
        """There may have been no room for a slice: it is asked for again once it is due."""
        if flight.cancelled() or not isinstance(flight.result(), FillRun):
            self._requested = min(self._requested, number - 1)

    async def _pass(self, exchange: ClientExchange, rest: Span) -> None:
        """The rest out of one answer, past the slab."""
        body = await self._store.read_on(self._job, rest)
        try:
            while body.position < rest.end and (data := await body.read(rest.end - body.position)):
                await exchange.write(data)
        finally:
            body.source.close()
        if body.position < rest.end:
            raise SliceChanged("origin sent fewer bytes than its Content-Range header declared")


def _is_inside(items: list[bytes | Span], slice_bytes: int) -> bool:
    """Whether the answer is a piece of one slice, which the engine can send by itself."""
    item = items[0]
    if len(items) != 1 or isinstance(item, bytes):
        return False
    return item.offset // slice_bytes == (item.end - 1) // slice_bytes
