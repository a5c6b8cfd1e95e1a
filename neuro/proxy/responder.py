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
    Refuse,
    Serve,
    build_first_reply,
    build_reply,
    on_origin_failure,
)
from neuro.errors import TurnedAway, UpstreamBusy, UpstreamError, UpstreamTimeout
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.headers import Fields
from neuro.overload.waiting_page import WAITED, answer_turned_away
from neuro.peers.request import is_lookup, peer_question
from neuro.proxy.fetch_result import (
    Denied,
    Failed,
    Fallback,
    Filling,
    Freshened,
    Refused,
    Relayed,
    Sliced,
    Source,
    Stored,
    Streaming,
    Switched,
)
from neuro.proxy.passthrough import pass_response, relay_entry
from neuro.proxy.response_sender import answer_reply
from neuro.proxy.synthetic_responses import answer_denial, answer_failure, answer_refusal
from neuro.proxy.websocket_tunnels import TUNNELS_FULL

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache import Plan, SharedCachePolicy
    from neuro.clock import Clock
    from neuro.overload.priority import SiteLine
    from neuro.proxy.cache_fill import FillRun
    from neuro.proxy.lookup_result import Found
    from neuro.proxy.session import ClientExchange
    from neuro.proxy.slices.sender import SliceSender
    from neuro.proxy.websocket_tunnels import Tunnels


class Answerer:
    """Answers the requests of one site."""

    def __init__(
        self,
        *,
        policy: SharedCachePolicy,
        clock: Clock,
        sender: SliceSender,
        tunnels: Tunnels,
        start_run: Callable[[FillRun], None],
        line: SiteLine,
    ) -> None:
        self._line = line
        self._policy = policy
        self._clock = clock
        self._sender = sender
        self._tunnels = tunnels
        self._start_run = start_run

    async def answer(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: Found | None,
        source: Source,
    ) -> None:
        """Gives the request its one answer; the caller keeps `found` pinned.

        Raises:
            ClientGone: the client has left.
            SliceChanged: nothing was said yet, and what was found is gone: look again.
        """
        exchange.reason = plan.reason
        now_s = self._clock.wall_s()
        if isinstance(source, Denied):
            answer_denial(exchange, source.denial, now_s=now_s)
        elif isinstance(source, Refused):
            answer_refusal(exchange, source.status, source.reason, now_s=now_s)
        elif isinstance(source, Switched):
            if not await self._tunnels.join(exchange, source.response, source.fields):
                answer_refusal(exchange, 503, TUNNELS_FULL, now_s=now_s)
        elif isinstance(source, Failed):
            await self._answer_failed(exchange, request, plan, found, source.error)
        elif isinstance(source, Filling):
            await self._answer_filling(exchange, request, plan, source)
        elif isinstance(source, Relayed):
            await self._relay(exchange, request, plan, source)
        elif isinstance(source, Streaming):
            await self._stream(exchange, request, plan, source)
        else:
            await self._answer_stored(exchange, request, plan, found, source)

    async def _answer_stored(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: Found | None,
        source: Stored | Freshened | Fallback | Sliced,
    ) -> None:
        """From the slab: head and bytes leave without a copy."""
        now_s = self._clock.wall_s()
        if isinstance(source, Sliced):
            status = stored_status(plan, source.status, detail=b"slice")
            reply = build_reply(request, source.found.stored, now_s, status)
            try:
                await self._sender.reply(exchange, request, source.found, reply, Outcome.MISS)
            finally:
                source.found.release()
            return
        if isinstance(source, Freshened):
            status = self._tell_wait(exchange, stored_status(plan, source.status))
            reply = build_reply(request, source.stored, now_s, status)
            outcome = Outcome.REVALIDATED
        elif isinstance(source, Stored) and source.waited_for:
            status = CacheStatus(forward=source.waited_for, is_collapsed=True)
            reply = build_reply(request, source.serve.stored, now_s, status)
            outcome = Outcome.COLLAPSED
        else:
            exchange.reason = source.serve.reason
            reply, outcome = source.serve.reply, source.serve.outcome
        await self._sender.reply(exchange, request, found, reply, outcome)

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
        fields = source.fields.append(b"Cache-Status", self._tell_wait(exchange, status).to_bytes())
        may_collapse = not isinstance(plan, PassThrough | Refuse | Serve) and plan.may_collapse
        await pass_response(
            exchange,
            source.response,
            fields,
            outcome=Outcome.BYPASS if is_passed else Outcome.MISS,
            untold=request.fields if may_collapse else None,
        )

    async def _answer_filling(
        self, exchange: ClientExchange, request: CacheRequest, plan: Plan, source: Filling
    ) -> None:
        """A response that is being stored, as its bytes arrive."""
        run = source.run
        status = self._tell_wait(exchange, stored_status(plan, source.status))
        if isinstance(plan, PassThrough):
            # Preconditions and ranges mean nothing to a method other than GET and HEAD.
            request = CacheRequest(request.method, request.key, Fields())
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
                answer_reply(exchange, reply, run.handle, outcome=Outcome.MISS)
        finally:
            self._start_run(run)
        if done is not None:
            await asyncio.shield(done)

    async def _answer_failed(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: Found | None,
        error: UpstreamError,
    ) -> None:
        """A stale answer where there is one that may be given, else the failure."""
        now_s = self._clock.wall_s()
        # Another node has a line of its own, in which its client may stand better.
        is_for_node = peer_question(exchange.request) is not None
        if isinstance(error, TurnedAway) and (is_for_node or isinstance(plan, PassThrough)):
            answer_turned_away(exchange, error, now_s=now_s)
            return
        if isinstance(plan, PassThrough) or is_lookup(exchange.request):
            exchange.reason = error.code
            answer_failure(exchange, error, now_s=now_s)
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
            await self._sender.reply(exchange, request, found, fallback.reply, fallback.outcome)
            return
        if isinstance(error, TurnedAway):
            answer_turned_away(exchange, error, now_s=now_s)
            return
        # A full pool is no failure of the origin, which the fallback speaks of.
        is_busy = isinstance(error, UpstreamBusy)
        status = fallback.status if isinstance(fallback, Refuse) and not is_busy else None
        answer_failure(exchange, error, now_s=now_s, status=status)

    def _tell_wait(self, exchange: ClientExchange, status: CacheStatus) -> CacheStatus:
        """Where a request has stood in a line, that is why it took so long."""
        if not self._line.has_waited(exchange.request):
            return status
        exchange.reason = WAITED
        return replace(status, detail=WAITED.encode("ascii"))


def _forward_of(plan: Plan) -> bytes | None:
    """Why the request went forward, as Cache-Status says it."""
    return None if isinstance(plan, Serve | Refuse) else plan.forward


def stored_status(plan: Plan, status: int, detail: bytes | None = None) -> CacheStatus:
    """Of an origin's response that is stored, or has renewed what was."""
    forward = _forward_of(plan)
    return CacheStatus(forward=forward, forward_status=status, is_stored=True, detail=detail)


def passed_status(plan: Plan, status: int, reason: str) -> CacheStatus:
    """Of one that is not; what everybody expects has no detail."""
    is_plain = isinstance(plan, PassThrough) and reason == "method"
    detail = None if is_plain else reason.encode("ascii")
    return CacheStatus(forward=_forward_of(plan), forward_status=status, detail=detail)
