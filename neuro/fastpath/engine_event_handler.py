"""The engine's errands as the event loop has to do with them: questions, hand-overs, reports.

Owns which of the engine's events goes to whom, the era of what it was taught, and the check of its
work. Never a miss itself: one that is handed over goes the way of all others (neuro.proxy), and
finds its fetch under way when it comes to ask the origin.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections import deque
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.cache import WORDS, Outcome
from neuro.engine.abi_constants import Control, FetchCommand, FetchEventKind
from neuro.fastpath.mismatch_suspensions import SUSPENSION_S, Scope, Suspensions
from neuro.fastpath.request_templates import PYTHONS, RequestSignature, find_route
from neuro.fastpath.response_templates import ResponseUpcall, build_response_template
from neuro.fastpath.shadow_check import FORWARDS, STORED_DIFFERS, Report, find_difference
from neuro.http.headers import Headers
from neuro.proxy.client_exchange import ClientExchange
from neuro.telemetry.spans import is_tracing

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.background_tasks import BackgroundTasks
    from neuro.native import FetchEvent, RequestEvent
    from neuro.proxy.collapsed_requests import CollapsedRequests
    from neuro.proxy.router import Router
    from neuro.proxy.site_handler import SiteHandler
    from neuro.proxy.url_origin_stats import OriginCosts
    from neuro.upstream.engine_request_bridge import Exchanges

_log = logging.getLogger("neuro.edge")

GROUP_POLL_S: Final = 0.2
"""How soon the engine learns that other nodes own other keys."""
_SUBJECT_AT: Final = 8  # behind the era
_SERVER_ERRORS: Final = 500
_US_PER_MS: Final = 1_000


class FastPath:
    """Of one engine. `find_nodes`: those that share content, this one first; None: ask Python."""

    def __init__(
        self,
        exchanges: Exchanges,
        flights: CollapsedRequests,
        handler: Router,
        *,
        costs: OriginCosts,
        background: BackgroundTasks,
        check_every: int,
    ) -> None:
        self._exchanges = exchanges
        self._engine = exchanges.engine
        self._flights = flights
        self._handler = handler
        self._costs = costs
        self._background = background
        self._check_every = check_every
        self._era = 0
        self._nodes: tuple[int, ...] | None = ()
        self._timer: asyncio.TimerHandle | None = None
        self._upcalls: deque[FetchEvent] = deque()
        self._leads: dict[int, bytes] = {}  # flight keys, by request
        self.find_nodes: Callable[[], tuple[int, ...] | None] | None = None
        self.suspensions = Suspensions(self.begin_era)
        self.upcall_count = self.check_count = self.difference_count = 0

    def start(self) -> None:
        """From now on the engine fetches by itself what it has been taught to."""
        self._engine.control(Control.SET_FAST_PATH, number=self._check_every)
        if self.find_nodes is not None:
            self._engine.control(Control.SET_DIRECTORY, number=native.KEY_COUNTERS_ADDRESS)
            self._watch_group()

    def stop(self) -> None:
        """Idempotent."""
        self._upcalls.clear()
        self.suspensions.clear()
        if self._timer is not None:
            self._timer.cancel()

    def count_served(self) -> int:
        """Misses that Python has had no part in."""
        return sum(pool.origin.stats()["alone"] for pool in self._exchanges.pools.values())

    def begin_era(self) -> None:
        """Sites or nodes have changed: all that the engine was taught is void."""
        self._era = self._engine.control(Control.INVALIDATE_TEMPLATES)

    def update_cluster(self) -> None:
        """Looks whether other nodes own other keys by now."""
        if self.find_nodes is not None and (nodes := self.find_nodes()) != self._nodes:
            self._nodes = nodes
            self.begin_era()

    def handle_event(self, event: FetchEvent) -> None:
        """An event that is of no request."""
        if event.kind == FetchEventKind.UPCALL:
            self._upcalls.append(event)
            if len(self._upcalls) == 1:
                asyncio.get_running_loop().call_soon(self._teach)
        elif event.kind == FetchEventKind.LOCK_RELEASED:
            self._flights.record_completion(event.payload, is_shared=event.number == 0)
        else:
            self._exchanges.handle_event(event)

    # ---------------------------------------------------------- hand-overs

    def take_over(self, exchange: ClientExchange) -> None:
        """A request has come with a fetch that is under way; `let_go` follows."""
        facts = exchange.request
        begun = self._exchanges.adopt(facts)
        key = begun.flight_key
        if key and self._flights.take_over(key, facts.request, begun.mark):
            self._leads[facts.request] = key
            exchange.keep = functools.partial(self._keep, facts.request)

    def let_go(self, facts: RequestEvent) -> None:
        """Its handler has ended, or will not run, with or without a use for the fetch."""
        self._exchanges.drop_begun(facts.fetch)
        if (key := self._leads.pop(facts.request, None)) is not None:
            self._flights.share(key, facts.request)
            self._flights.end_lead(key, facts.request)

    def _keep(self, request: int, task: asyncio.Task[None]) -> None:
        self._flights.record_leader_left(request)
        self._background.adopt(task)

    # ------------------------------------------------------------- reports

    def take_report(self, facts: RequestEvent) -> str:
        """Notes a miss that the engine has answered; gives its reason, for the access log."""
        report = Report.from_bytes(facts.payload)
        reason = FORWARDS[report.forward] if report.is_stored else report.reason
        site = self._handler.sites.find(facts.authority)
        if site is not None and report.weight:
            self._record(site, facts, report, reason)
        if site is not None and report.is_checked and report.era == self._era:
            self._check(site, facts, report)
        return reason

    def _record(self, site: SiteHandler, facts: RequestEvent, report: Report, reason: str) -> None:
        """As a fetch of Python's own is noted on its way."""
        key, status, is_kept = facts.key, report.origin_status, bool(report.is_stored)
        pool = self._exchanges.pools[report.origin]
        word = "FRESHENED" if report.outcome == Outcome.REVALIDATED else "STORED"
        said = word if is_kept else "NOT-STORED"
        site.decisions.record(key, said, report.reason, status, pool.settings.url)
        site.decisions.record(key, WORDS[report.outcome].decode("ascii"), reason, report.status)
        taken_ms = report.first_byte_us // _US_PER_MS
        self._costs.record(key, taken_ms, is_cacheable=is_kept, count=report.weight)
        self._costs.record_miss(key, status, is_cacheable=is_kept)
        site.origins.own.record_fast_path(pool, Headers.from_bytes(report.lines))
        if status < _SERVER_ERRORS and not facts.has_body:
            pool.record_fast_path(facts, taken_ms / 1_000, report.weight)
        if is_kept and site.stale_server.find_budget(key) is not None:
            request = site.request_origin(facts, Headers(facts.headers))
            site.stale_server.record_fast_path_fetch(
                request, report.weight, taken_ms / 1_000, was_stale=reason == "stale"
            )
        if self._handler.on_response is not None:
            exchange = ClientExchange(self._engine, facts)
            exchange.sent, exchange.reason = (report.status, report.outcome), reason
            self._handler.on_response(exchange)

    def _check(self, site: SiteHandler, facts: RequestEvent, report: Report) -> None:
        self.check_count += 1
        try:
            difference = find_difference(site, facts, report)
        except Exception as error:  # noqa: BLE001  (what cannot be read again differs, too)
            difference = repr(error)
        if difference is None:
            return
        self.difference_count += 1
        scope = Scope.of_request(site.rules.hosts, facts.method, facts.headers)
        # A wrong stored response reaches other clients too, whichever request has fetched it.
        is_whole_site = difference == STORED_DIFFERS
        self.suspensions.add(scope.whole_site if is_whole_site else scope)
        _log.error(
            "fast path suspended after a shadow check mismatch",
            extra={
                "mismatch": difference,
                "site": site.rules.title,
                "scope": "site" if is_whole_site else "request-shape",
                "duration_s": SUSPENSION_S,
                "method": facts.method,
                "header_names": b",".join(sorted(scope.header_names)),
                "status": report.origin_status,
                "reason": report.reason,
                "fix": "this is a bug in NeuroCache; please report it with this log record",
            },
        )

    # ----------------------------------------------------------- questions

    def _teach(self) -> None:
        """One in each turn of the loop: clients can make up any number of them."""
        if not self._upcalls:
            return
        event = self._upcalls.popleft()
        if self._upcalls:
            asyncio.get_running_loop().call_soon(self._teach)
        said = event.payload + self._handle_upcall(event.payload)
        self._engine.command(event.fetch, FetchCommand.INSTALL_TEMPLATE, len(event.payload), said)

    def _handle_upcall(self, record: bytes) -> bytes:
        self.upcall_count += 1
        self.update_cluster()  # a node that has just begun was alone at the last look
        subject, upcall = record[_SUBJECT_AT : _SUBJECT_AT + 1], record[_SUBJECT_AT + 1 :]
        try:
            requested = (
                RequestSignature.from_bytes(upcall)
                if subject == b"r"
                else ResponseUpcall.from_bytes(upcall)
            )
            site = self._handler.sites.find(requested.kind.authority)
            if site is None or self._nodes is None or is_tracing():
                return PYTHONS
            if isinstance(requested, RequestSignature):
                scope = Scope.of_request(site.rules.hosts, requested.kind.method, requested.lines)
                if self.suspensions.covers(scope):
                    return PYTHONS
                return find_route(site, requested, self._nodes)
            return build_response_template(site, requested)
        except Exception:  # noqa: BLE001  (requests wait for an answer, whatever it is)
            _log.exception("fast path upcall failed")
            return PYTHONS

    def _watch_group(self) -> None:
        self.update_cluster()
        self._timer = asyncio.get_running_loop().call_later(GROUP_POLL_S, self._watch_group)
