"""The last step of a request to a site: the answer, from wherever its content comes.

Owns what each client is told, Cache-Status included, and the fallback when an origin has failed.
Never: what is done with a request, or fetching; site_handler.py has that behind it by then.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from neuro.cache import (
    CacheRequest,
    Outcome,
    PassThrough,
    Reject,
    Serve,
    build_first_reply,
    build_reply,
    on_origin_failure,
)
from neuro.errors import RequestShed, UpstreamBusy, UpstreamError, UpstreamTimeout
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.headers import Headers
from neuro.peers.inbound_request import is_lookup, peer_operation
from neuro.proxy.cached_response_sender import send_reply
from neuro.proxy.fetch_result import (
    Failed,
    Fallback,
    Filling,
    Freshened,
    Rejected,
    Relayed,
    Sliced,
    Source,
    Stored,
    Streaming,
    Switched,
)
from neuro.proxy.passthrough import pass_response, relay_entry
from neuro.proxy.synthetic_responses import send_origin_error, send_rejection
from neuro.proxy.websocket_tunnels import TUNNELS_FULL

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache import Plan, SharedCachePolicy
    from neuro.clock import Clock
    from neuro.overload.priority_classifier import PriorityClassifier
    from neuro.proxy.cache_fill import FillRun
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.slices.sender import SliceSender
    from neuro.proxy.websocket_tunnels import Tunnels


class Responder:
    """Answers the requests of one site."""

    def __init__(
        self,
        *,
        policy: SharedCachePolicy,
        clock: Clock,
        sender: SliceSender,
        tunnels: Tunnels,
        start_run: Callable[[FillRun], None],
        line: PriorityClassifier,
    ) -> None:
        self._line = line
        self._policy = policy
        self._clock = clock
        self.slice_sender = sender
        self._tunnels = tunnels
        self._start_run = start_run

    async def respond(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: LookupResult | None,
        source: Source,
    ) -> None:
        """Gives the request its one answer; the caller keeps `found` pinned.

        Raises:
            ClientGone: the client has left.
            SliceChanged: nothing was said yet, and what was found is gone: look again.
        """
        exchange.reason = plan.reason
        now_s = self._clock.wall_s()
        if isinstance(source, Rejected):
            send_rejection(exchange, source.status, source.reason, now_s=now_s)
        elif isinstance(source, Switched):
            if not await self._tunnels.join(exchange, source.response, source.fields):
                send_rejection(exchange, 503, TUNNELS_FULL, now_s=now_s)
        elif isinstance(source, Failed):
            await self._serve_failure(exchange, request, plan, found, source.error)
        elif isinstance(source, Filling):
            await self._serve_filling(exchange, request, plan, source)
        elif isinstance(source, Relayed):
            await self._relay(exchange, request, plan, source)
        elif isinstance(source, Streaming):
            await self._stream(exchange, request, plan, source)
        else:
            await self._serve_stored(exchange, request, plan, found, source)

    async def _serve_stored(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: LookupResult | None,
        source: Stored | Freshened | Fallback | Sliced,
    ) -> None:
        """From the slab: head and bytes leave without a copy."""
        now_s = self._clock.wall_s()
        if isinstance(source, Sliced):
            status = stored_status(plan, source.status, detail=b"slice")
            reply = build_reply(request, source.found.stored, now_s, status)
            try:
                await self.slice_sender.reply(exchange, request, source.found, reply, Outcome.MISS)
            finally:
                source.found.release()
            return
        if isinstance(source, Freshened):
            status = self._record_queue_wait(exchange, stored_status(plan, source.status))
            reply = build_reply(request, source.stored, now_s, status)
            outcome = Outcome.REVALIDATED
        elif isinstance(source, Stored) and source.waited_for:
            status = CacheStatus(forward=source.waited_for, is_collapsed=True)
            reply = build_reply(request, source.serve.stored, now_s, status)
            outcome = Outcome.COLLAPSED
        else:
            exchange.reason = source.serve.reason
            reply, outcome = source.serve.reply, source.serve.outcome
        await self.slice_sender.reply(exchange, request, found, reply, outcome)

    async def _relay(
        self, exchange: ClientExchange, request: CacheRequest, plan: Plan, source: Relayed
    ) -> None:
        """What another node has stored."""
        detail = b"peer-%d" % source.peer
        status = CacheStatus(forward=_forward_of(plan), forward_status=200, detail=detail)
        reply = build_reply(request, source.stored, self._clock.wall_s(), status)
        exchange.reason = detail.decode("ascii")
        await relay_entry(exchange, reply, source.body, outcome=Outcome.MISS)

    async def _stream(
        self, exchange: ClientExchange, request: CacheRequest, plan: Plan, source: Streaming
    ) -> None:
        """An origin's response that is not stored."""
        is_passed = isinstance(plan, PassThrough)
        status = passed_status(plan, source.response.head.status, source.reason)
        exchange.reason = source.reason
        fields = source.fields.append(
            b"Cache-Status", self._record_queue_wait(exchange, status).to_bytes()
        )
        may_collapse = not isinstance(plan, PassThrough | Reject | Serve) and plan.may_collapse
        await pass_response(
            exchange,
            source.response,
            fields,
            outcome=Outcome.BYPASS if is_passed else Outcome.MISS,
            untold=request.fields if may_collapse else None,
        )

    async def _serve_filling(
        self, exchange: ClientExchange, request: CacheRequest, plan: Plan, source: Filling
    ) -> None:
        """A response that is being stored, as its bytes arrive."""
        run = source.run
        status = self._record_queue_wait(exchange, stored_status(plan, source.status))
        if isinstance(plan, PassThrough):
            # Preconditions and ranges mean nothing to a method other than GET and HEAD.
            request = CacheRequest(request.method, request.key, Headers())
        if source.peer:
            exchange.reason = f"peer-{source.peer}"
            status = replace(status, detail=exchange.reason.encode("ascii"))
            reply = build_reply(request, run.stored, self._clock.wall_s(), status)
        else:
            # As of its reception: no time has passed for a response that is handed on at once.
            now_s = run.stored.meta.response_time_s
            reply = build_first_reply(
                request, source.fields, run.stored, now_s, status, source.shown
            )
        done: asyncio.Future[None] | None = None
        try:
            if reply.length is None and not reply.parts and reply.status not in (204, 304):
                exchange.start(reply.status, reply.fields, length=None, outcome=Outcome.MISS)
                done = run.lead(exchange)
            else:
                send_reply(exchange, reply, run.handle, outcome=Outcome.MISS)
        finally:
            self._start_run(run)
        if done is not None:
            await asyncio.shield(done)

    async def _serve_failure(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: LookupResult | None,
        error: UpstreamError,
    ) -> None:
        """A stale answer where there is one that may be given, else the failure."""
        now_s = self._clock.wall_s()
        # Another node has a line of its own, in which its client may stand better.
        is_for_node = peer_operation(exchange.request) is not None
        if isinstance(error, RequestShed) and (is_for_node or isinstance(plan, PassThrough)):
            send_origin_error(exchange, error, now_s=now_s)
            return
        if isinstance(plan, PassThrough) or is_lookup(exchange.request):
            exchange.reason = error.code
            send_origin_error(exchange, error, now_s=now_s)
            return
        fallback = on_origin_failure(
            request,
            None if found is None else found.stored,
            now_s,
            self._policy,
            is_timeout=isinstance(error, UpstreamTimeout),
        )
        exchange.reason = fallback.reason
        if isinstance(fallback, Serve) and found is not None:
            await self.slice_sender.reply(
                exchange, request, found, fallback.reply, fallback.outcome
            )
            return
        if isinstance(error, RequestShed):
            send_origin_error(exchange, error, now_s=now_s)
            return
        # A full pool is no failure of the origin, which the fallback speaks of.
        is_busy = isinstance(error, UpstreamBusy)
        status = fallback.status if isinstance(fallback, Reject) and not is_busy else None
        send_origin_error(exchange, error, now_s=now_s, status=status)

    def _record_queue_wait(self, exchange: ClientExchange, status: CacheStatus) -> CacheStatus:
        """Where a request has stood in a line, that is why it took so long."""
        return status


def _forward_of(plan: Plan) -> bytes | None:
    """Why the request went forward, as Cache-Status says it."""
    return None if isinstance(plan, Serve | Reject) else plan.forward


def stored_status(plan: Plan, status: int, detail: bytes | None = None) -> CacheStatus:
    """Of an origin's response that is stored, or has renewed what was."""
    forward = _forward_of(plan)
    return CacheStatus(forward=forward, forward_status=status, is_stored=True, detail=detail)


def passed_status(plan: Plan, status: int, reason: str) -> CacheStatus:
    """Of one that is not; what everybody expects has no detail."""
    is_plain = isinstance(plan, PassThrough) and reason == "method"
    detail = None if is_plain else reason.encode("ascii")
    return CacheStatus(forward=_forward_of(plan), forward_status=status, detail=detail)
