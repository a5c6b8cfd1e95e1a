"""Admission control for one origin: concurrency slots, queue timeouts and counters.

The limit comes from `concurrency_limit` and the order from `priority`. The queue is the one used
for origin connections (`neuro.origins.fair_queue`).

A slot is held only until the response headers arrive, so slow readers cannot occupy it. Under
normal load, requests are only counted and timed.

Expensive URLs can fill all slots of an origin that still has capacity. Therefore, while fewer
client networks are active than there are slots, any other network may send one request in an
overflow slot. Clients and URLs that held a slot for long are remembered as expensive; all others
are called unaffected. Expensive requests do not use up the overflow capacity of unaffected clients
until those become slow too.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Protocol

from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.errors import RequestShed
from neuro.origins.client_networks import ClientCounts, networks_of
from neuro.overload.client_history import ExpiringMap
from neuro.overload.concurrency_limit import ConcurrencyLimiter
from neuro.util.tasks import TimeSlice

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.engine.internal_request_info import AnyRequest
    from neuro.origins.client_networks import Networks
    from neuro.origins.fair_queue import FairQueue
    from neuro.overload.client_history import ClientHistory
    from neuro.overload.priority_class import Priority
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

SHED_AT_ONCE: Final = 32
"""Requests shed per loop iteration. The next iteration builds their responses."""
TICK_S: Final = 0.1
"""Interval between checks of queue timeouts and slots during overload."""
SHARE_DIVISOR: Final = 4
"""While requests are queued, one client may hold 1/4 of the slots, as may all prioritized ones."""
NEIGHBORS_MAX: Final = 2
NOTICEABLE_WAIT_S: Final = 1.0
"""Queue time that a user notices."""
EXPENSIVE_TTL_S: Final = 600.0
"""How long a client or URL stays marked as expensive: longer than a round of thousands of them."""
KNOWN_WEIGHT: Final = 4
"""Weight of a known client's page latency. New addresses are free to a crawler and weigh 1."""
_SERVER_ERRORS: Final = 500


class SitePriorities(Protocol):
    """The overload settings of one site, which assign priorities to its requests."""

    title: str
    """The site's name in statistics."""
    is_enabled: bool
    """Whether overload protection is enforced for the site."""
    is_dry_run: bool
    """Whether overload protection runs in dry-run mode."""
    clients: ClientHistory

    def classify(self, admission: Admission) -> Priority:
        """Compute the priority of a request."""

    def would_shed(self, admission: Admission) -> bool:
        """Whether the request would be rejected with a 503 if all of the origin's slots were in
        use.

        Dry-run mode uses this to report what enforcement would do.
        """


class Admission:
    """State of one request that needs a concurrency slot at an origin."""

    __slots__ = (
        "arrived_s",
        "controller",
        "has_pass",
        "info",
        "is_continuation",
        "is_from_peer",
        "priority",
        "queued_s",
        "sent_s",
        "site",
        "was_queued",
    )

    def __init__(self, site: SitePriorities, info: AnyRequest) -> None:
        self.site = site
        self.info = info
        self.is_continuation = False
        """Whether the client has already received part of the response, so it cannot be shed."""
        self.is_from_peer = False
        self.has_pass = False
        """Whether the client has solved the proof-of-work challenge."""
        self.was_queued = False
        self.controller: AdmissionController | None = None
        self.priority: Priority | None = None
        """The request's priority, or None if it is not subject to admission control."""
        self.arrived_s = 0.0
        self.queued_s = 0.0
        """The wait for a connection, which counts as latency until the limit is enforced."""
        self.sent_s: float | None = None
        """When the request was sent, or None if its latency does not reflect the origin's load."""


@dataclass(slots=True)
class AdmissionCounts:
    """Cumulative counts of requests that arrived while the origin was overloaded."""

    requests: int = 0
    queued: int = 0
    waiting_page: int = 0
    challenged: int = 0
    retried: int = 0
    shed: int = 0
    returning: int = 0
    returning_delayed: int = 0
    would_shed: int = 0


@dataclass(slots=True)
class _Slot:
    until_s: float
    networks: Networks
    is_prioritized: bool = False
    is_overflow: bool = False
    is_expensive: bool = False


class AdmissionController:
    """Concurrency slots and request queues of one origin, shared by all sites and pools."""

    def __init__(self, url: str, clock: Clock) -> None:
        self.url = url
        self.limiter = ConcurrencyLimiter(clock)
        self.limiter.add_listener(self._on_state_change)
        self.counts = AdmissionCounts()
        self._slots: dict[Admission, _Slot] = {}
        self._held = ClientCounts()
        self._present = ClientCounts()  # Counts only each client's widest network.
        self._prioritized_count = self._expensive_count = 0
        self._expensive: ExpiringMap[bool] = ExpiringMap(EXPENSIVE_TTL_S)
        self._queues: dict[FairQueue, None] = {}  # Ordered set of the non-empty queues.
        self._inherited: dict[bytes, Priority] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._review: Iterator[bool] | None = None

    # ------------------------------------------------------------- slots

    def register(self, admission: Admission) -> None:
        """Record a request's arrival, and assign its priority if the origin is overloaded."""
        if admission.controller is not self:
            admission.controller, admission.arrived_s = self, self.limiter.now_s()
        if self.limiter.is_overloaded and admission.priority is None:
            self._classify(admission)

    def has_slot_for(self, admission: Admission) -> bool:
        """Whether the origin's concurrency limit lets this request be sent now, ignoring the queue.

        Always True for a request that already holds a slot or is exempt from admission control.
        """
        if admission.priority is None or admission in self._slots:
            return True
        return self.admits(admission.priority, admission.info.client_address)

    def admits(self, priority: Priority, address: str) -> bool:
        """Whether a request with this priority from this client address may be sent to the origin.

        It may if the concurrency limit is not reached. Beyond the limit, it may only if a client is
        waiting for it, `has_overflow_capacity` is true, and the client's network holds no slot.
        """
        if not self.is_full:
            return True
        is_awaited = priority.is_from_client and priority.timeout_s > 0
        if not (is_awaited and self.has_overflow_capacity(is_expensive=priority.is_expensive)):
            return False
        return self._present.are_below(networks_of(address)[-1:], 1, 1)

    def has_overflow_capacity(self, *, is_expensive: bool) -> bool:
        """Whether one more request may be sent although the concurrency limit is reached.

        This keeps a few clients or slow URLs from blocking everyone else. It is allowed if fewer
        client networks hold slots than the limit. An inexpensive request is also allowed if
        inexpensive requests alone are below the limit and have not become slow.

        Args:
            is_expensive: Whether the request's client or URL recently caused slow responses.
        """
        limit = self.limiter.limit
        if self._present.name_count < limit:
            return True
        if is_expensive or self.limiter.is_slow_for_all:
            return False
        return len(self._slots) - self._expensive_count < limit

    @property
    def is_full(self) -> bool:
        """Whether the concurrency limit is enforced and all slots are in use."""
        limiter = self.limiter
        return limiter.is_enforced and limiter.count_used_slots(limiter.now_s()) >= limiter.limit

    @property
    def has_priority_capacity(self) -> bool:
        """Whether prioritized requests may still go ahead of the others in the queue.

        They may while they hold less than a quarter of the origin's concurrency slots.
        """
        return self._prioritized_count < self._share

    def is_within_share(self, networks: Networks) -> bool:
        """Whether a client holds less than its maximum share, a quarter, of the concurrency slots.

        `networks` are the client's address and its enclosing networks. Each network may hold
        `NEIGHBORS_MAX` times that share.
        """
        return self._held.are_below(networks, self._share, NEIGHBORS_MAX)

    def acquire(self, admission: Admission, *, is_upload: bool) -> None:
        """Assign a slot to a request that is about to be sent to the origin."""
        limiter, priority = self.limiter, admission.priority
        now_s = limiter.now_s()
        self._free(admission)
        # The client controls how long an upload takes.
        until_s = now_s + (limiter.latency_s if is_upload else limiter.lease_s)
        slot = _Slot(until_s, networks_of(admission.info.client_address))
        admission.sent_s = None if is_upload else now_s
        admission.queued_s = 0.0 if limiter.is_enforced else now_s - admission.arrived_s
        if priority is not None:
            slot.is_prioritized, slot.is_overflow = priority.is_prioritized, self.is_full
            slot.is_expensive = priority.is_expensive
        self._slots[admission] = slot
        self._count(slot, 1)
        if priority is not None and now_s - admission.arrived_s >= TICK_S:
            self.counts.queued += 1
            self.counts.returning_delayed += (
                priority.is_returning and now_s - admission.arrived_s > NOTICEABLE_WAIT_S
            )
            admission.was_queued = True

    def record_response(self, admission: Admission, status: int, first_byte_s: float) -> None:
        """Release a request's slot when its response headers arrive, and record the latency.

        Args:
            first_byte_s: The origin's time to first byte, without the node's own delays.
        """
        limiter, priority = self.limiter, admission.priority
        self._free(admission)
        if admission.sent_s is not None:
            # Scale the queue time by the origin's share of the time in the slot.
            held_s = limiter.now_s() - admission.sent_s
            origin_share = first_byte_s / held_s if held_s > first_byte_s else 1.0
            elapsed_s = first_byte_s + origin_share * admission.queued_s
            if status < _SERVER_ERRORS:
                if priority is not None and not priority.is_expensive:
                    weight = 1 if priority.is_new_client else KNOWN_WEIGHT
                    limiter.record_unaffected(elapsed_s, weight * priority.is_page)
                self.record_latency(admission.info, elapsed_s, 1)
            elif limiter.is_expensive(elapsed_s):
                self._mark_expensive(_hash_client(admission.info))
        if self._queues:
            self.dispatch()

    def record_latency(self, info: AnyRequest, elapsed_s: float, count: int) -> None:
        """Report a sampled time to first byte, which stands for `count` responses, to the limiter.

        If it is unusually slow, remember the request's client and URL as expensive, which restricts
        their requests beyond the concurrency limit. Long polls do not start an overload.
        """
        limiter = self.limiter
        if limiter.is_expensive(elapsed_s):
            self._mark_expensive(_hash_client(info), _hash_url(info))
        # The node's own requests accept HTML for any URL.
        if (is_page := _accepts_html(info)) and info.client_address != ANONYMOUS_ADDRESS:
            limiter.learn_page_latency(elapsed_s, _hash_client(info))
        is_suspected = limiter.has_backlog and not limiter.is_overloaded
        if not (is_suspected and limiter.filter_long_poll(elapsed_s, is_page=is_page)):
            limiter.record_latency(elapsed_s * count, count, is_page=is_page)

    def apply_history(self, priority: Priority, info: AnyRequest) -> Priority:
        """Return `priority`, with `is_expensive` set if the client or URL recently had slow
        responses.
        """
        if priority.is_expensive or not self._is_expensive(info):
            return priority
        return replace(priority, is_expensive=True)

    def release(self, admission: Admission) -> None:
        """Release the slot of a request whose origin exchange has ended.

        Most origins keep working on a cancelled request. While the limit is enforced, a request
        without a response therefore keeps its slot for the current typical latency.
        """
        slot = self._slots.get(admission)
        if slot is None:
            return
        if not self.limiter.is_enforced:
            self._free(admission)
        elif admission.sent_s is not None:  # An upload's slot already has this deadline.
            slot.until_s = min(slot.until_s, admission.sent_s + self.limiter.latency_s)

    # -------------------------------------------------------------- queues

    def record_queue_change(self, queue: FairQueue, count: int) -> None:
        """Record that the length of `queue` changed by `count`, which may be negative."""
        self.limiter.waiting_count += count
        if queue.waiting_count:
            self._queues[queue] = None
        else:
            self._queues.pop(queue, None)

    def dispatch(self) -> None:
        """Hand free concurrency slots to queued requests, highest priority first.

        Connection pools whose first requests have the same priority take turns.
        """
        while True:
            queues = sorted(self._queues, key=lambda queue: queue.first_rank)
            served = next((queue for queue in queues if queue.serve_one()), None)
            if served is None:
                return
            if served in self._queues:
                self._queues[served] = self._queues.pop(served)

    def estimate_wait_s(self, rank: int) -> float:
        """Estimate a new request's queue time in seconds. A lower `rank` is served first."""
        ahead = sum(queue.count_ahead(rank) for queue in self._queues)
        return ahead / max(self.limiter.responses_per_s, 1.0)

    def should_shed_now(self, priority: Priority) -> bool:
        """Whether a request should be shed at once instead of being queued.

        A page navigation is shed if its estimated wait exceeds half of its timeout, because later
        requests may overtake it. Other requests wait, since they cannot use the waiting page.
        """
        if not priority.is_page:
            return not priority.timeout_s
        return 2 * self.estimate_wait_s(priority.rank) > priority.timeout_s

    def donate_priority(self, admission: Admission) -> None:
        """Let the origin fetch for a cache key inherit the priority of a request that waits for it.

        This prevents priority inversion under request collapsing. The highest priority per key is
        kept, and `reprioritize` applies it.
        """
        self.register(admission)
        priority, known = admission.priority, self._inherited.get(admission.info.key)
        if priority is not None and (known is None or priority.rank < known.rank):
            self._inherited[admission.info.key] = priority

    def reprioritize(self, admission: Admission, *, is_shared: bool) -> Priority | None:
        """Update and return the priority of a queued request, or None if it has none.

        The request may have arrived before the overload began. With `is_shared`, it inherits the
        best priority of the collapsed requests that wait for it.
        """
        if admission.priority is None and admission.site.is_enabled:
            self._classify(admission)
        if admission.priority is not None:
            admission.priority = self.apply_history(admission.priority, admission.info)
        priority = admission.priority
        inherited = (
            self._inherited.get(admission.info.key) if is_shared and self._inherited else None
        )
        if priority is not None and inherited is not None:
            rank, is_prioritized = (
                min(priority.rank, inherited.rank),
                priority.is_prioritized or inherited.is_prioritized,
            )
            admission.priority = replace(priority, rank=rank, is_prioritized=is_prioritized)
        return admission.priority

    def make_shed_error(self) -> RequestShed:
        """Return the error that sheds a request for which no slot became free."""
        text = f"request shed: origin {self.url} is overloaded"
        return RequestShed(text, origin=self.url, limit=self.limiter.limit)

    def close(self) -> None:
        """Stop enforcing the limit and release queued requests, once no site uses the origin."""
        self.limiter.set_enforcement(is_enabled=False)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ------------------------------------------------------------ helpers

    @property
    def _share(self) -> int:
        return max(1, self.limiter.limit // SHARE_DIVISOR)

    def _classify(self, admission: Admission) -> None:
        site, limiter, counts = admission.site, self.limiter, self.counts
        if site.is_dry_run:
            is_full = limiter.count_used_slots(limiter.now_s()) >= limiter.limit
            counts.would_shed += is_full and site.would_shed(admission)
        elif site.is_enabled:
            priority = admission.priority = self.apply_history(
                site.classify(admission), admission.info
            )
            counts.requests += priority.is_from_client
            counts.returning += priority.is_returning
            counts.retried += priority.is_first_retry

    def _mark_expensive(self, *names: int) -> None:
        for name in names:
            self._expensive.put(name, True, self.limiter.now_s())

    def _is_expensive(self, info: AnyRequest) -> bool:
        expensive, now_s = self._expensive, self.limiter.now_s()
        return bool(
            expensive.get(_hash_client(info), now_s) or expensive.get(_hash_url(info), now_s)
        )

    def _free(self, admission: Admission) -> None:
        slot = self._slots.pop(admission, None)
        if slot is not None:
            self._count(slot, -1)

    def _count(self, slot: _Slot, count: int) -> None:
        self._held.add(slot.networks, count)
        self._present.add(slot.networks[-1:], count)
        self._prioritized_count += count * slot.is_prioritized
        self._expensive_count += count * slot.is_expensive
        self.limiter.overflow_count += count * slot.is_overflow
        self.limiter.in_flight = len(self._slots) - self.limiter.overflow_count

    def _on_state_change(self) -> None:
        limiter = self.limiter
        if limiter.is_overloaded and self._timer is None:
            for admission, slot in self._slots.items():  # These were never classified.
                slot.is_expensive = self._is_expensive(admission.info)
            self._expensive_count = sum(slot.is_expensive for slot in self._slots.values())
            self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
            _log.warning(
                "origin overloaded",
                extra={
                    "origin": self.url,
                    "latency_s": round(limiter.latency_s, 3),
                    "baseline_latency_s": round(limiter.baseline_latency_s, 3),
                    "fix": "run `neurocache ctl site overload` for details",
                },
            )
        elif not limiter.is_overloaded:
            _log.info("origin no longer overloaded", extra={"origin": self.url})
        if not limiter.is_enforced:
            self.dispatch()

    def _tick(self) -> None:
        limiter = self.limiter
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        now_s = limiter.now_s()
        for admission in [
            admission for admission, slot in self._slots.items() if slot.until_s <= now_s
        ]:
            self._mark_expensive(
                _hash_client(admission.info)
            )  # Not the URL: any client could abuse that.
            self._free(admission)
        if self._review is None:
            self._review = self._review_queues(now_s)
            self._continue_review()
        limiter.review()
        if not limiter.is_overloaded:
            self._timer.cancel()
            self._timer = None

    def _review_queues(self, now_s: float) -> Iterator[bool]:
        for queue in list(self._queues):
            yield from queue.review(self, now_s)

    def _continue_review(self) -> None:
        """Review the queues for one time slice, and schedule the rest."""
        review, self._review = self._review, None
        time_slice, shed_count = TimeSlice(), 0
        if review is not None and self.limiter.is_enforced:
            for is_shed in review:
                shed_count += is_shed
                if shed_count == SHED_AT_ONCE or time_slice.is_over:
                    self._review = review
                    asyncio.get_running_loop().call_soon(self._continue_review)
                    return
            self.dispatch()
        self._inherited.clear()


def _accepts_html(info: AnyRequest) -> bool:
    headers = Headers(getattr(info, "headers", ()))  # A background request has none.
    return (headers.get(b"accept") or b"").lower().startswith(b"text/html")


def _hash_client(info: AnyRequest) -> int:
    return hash(networks_of(info.client_address)[-1:])


def _hash_url(info: AnyRequest) -> int:
    return hash((info.method, info.key))
