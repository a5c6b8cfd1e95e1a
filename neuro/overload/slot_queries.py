"""Serves the engine's requests for origin connection slots (zig/src/fetch/admission.zig).

Each request has a task that waits for a slot and then holds it. The engine follows every request
with one release message, however the fetch ends, and that message cancels the task.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.abi_constants import PackedReader, encode
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS, RequestInfo
from neuro.errors import RequestShed, UpstreamBusy
from neuro.origins.fair_queue import SlotHolder
from neuro.overload.admission import Admission
from neuro.overload.waiting_page import make_challenge_response, make_shed_response, record_shed
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.engine.internal_request_info import AnyRequest
    from neuro.engine.queries import Queries, Query
    from neuro.origins.connection_slots import ConnectionSlots
    from neuro.overload.priority_classifier import PriorityClassifier

STARTS_AT_ONCE: Final = 32
"""Requests that enter a queue per loop iteration, outside the time slice of their queries."""


class _SlotRequest(NamedTuple):
    """The payload of a query, as `sendRequest` in admission.zig writes it."""

    origin: int
    is_background: int
    is_from_peer: int
    is_continuation: int
    is_shared: int
    has_stale_fallback: int
    has_pass: int


class _Claim(NamedTuple):
    task: asyncio.Task[None]
    slots: ConnectionSlots
    admission: Admission | None


class SlotQueries(Service):
    """The engine's fetches that wait for a slot from a queue, or hold one."""

    def __init__(
        self,
        queries: Queries,
        find_slots: Callable[[int], ConnectionSlots],
        find_classifier: Callable[[bytes], PriorityClassifier | None],
    ) -> None:
        """Register the handlers.

        Args:
            find_slots: Looks up an origin by its number.
            find_classifier: Looks up a site by authority; None if a reload has removed it.
        """
        self._find_slots = find_slots
        self._find_classifier = find_classifier
        self._claims: dict[int, _Claim] = {}  # By miss ID.
        self._starts = asyncio.Semaphore(STARTS_AT_ONCE)
        queries.register("slot-acquire", self._acquire)
        queries.register("slot-response", self._record_response)
        queries.register("slot-release", self._release)
        queries.register("slot-donate", self._donate_priority)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Release all slots at the end, which must follow the engine's last message."""
        yield
        tasks = [claim.task for claim in self._claims.values()]
        self._claims.clear()
        await cancel_tasks(*tasks)

    def _acquire(self, query: Query) -> None:
        wanted = _SlotRequest(*PackedReader(query.payload).read_integers(len(_SlotRequest._fields)))
        info = _anonymize(query.request) if wanted.is_background else query.request
        slots, admission = self._find_slots(wanted.origin), None
        if (classifier := self._find_classifier(info.authority)) is not None:
            admission = Admission(classifier, info)
            admission.is_continuation = bool(wanted.is_continuation)
            admission.is_from_peer = bool(wanted.is_from_peer)
            admission.has_pass = bool(wanted.has_pass)
            # A peer queues its client's request itself, and a stale response replaces the page.
            is_shown = not (wanted.is_from_peer or wanted.has_stale_fallback)
            if classifier.try_challenge(admission, slots.url, is_shown=is_shown):
                query.reply(encode(("shed", make_challenge_response())))
                return
        holder = SlotHolder(
            info.client_address, query.request.has_body, bool(wanted.is_shared), admission
        )

        async def hold() -> None:
            async with self._starts:
                await asyncio.sleep(0)
            try:
                async with slots.hold(holder):
                    query.reply(encode(("go", admission is not None and admission.was_queued)))
                    await asyncio.Future()
            except RequestShed:
                assert admission is not None
                if not wanted.has_stale_fallback:
                    record_shed(admission)
                query.reply(encode(("shed", make_shed_response(admission))))
            except UpstreamBusy:
                query.reply(encode("busy"))

        self._claims[query.miss_id] = _Claim(asyncio.create_task(hold()), slots, admission)

    def _record_response(self, query: Query) -> None:
        if (claim := self._claims.get(query.miss_id)) is not None:
            status, first_byte_us = PackedReader(query.payload).read_integers(2)
            claim.slots.record_response(claim.admission, status, first_byte_us / 1_000_000)

    def _release(self, query: Query) -> None:
        if (claim := self._claims.pop(query.miss_id, None)) is not None:
            claim.task.cancel()

    def _donate_priority(self, query: Query) -> None:
        if (classifier := self._find_classifier(query.request.authority)) is not None:
            classifier.donate_priority(query.request)


def _anonymize(info: AnyRequest) -> RequestInfo:
    """Keep a background request from counting against the client that triggered it."""
    return RequestInfo(
        method=b"GET",
        target=info.target,
        authority=info.authority,
        key=info.key,
        client_address=ANONYMOUS_ADDRESS,
    )
