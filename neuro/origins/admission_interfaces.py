"""Interfaces through which an origin's connection pool consults overload protection.

`neuro.overload` implements them. They are declared here because that package is a higher layer. The
pool and its queue pass admission requests and priorities back to the controller unchanged, so those
arguments are `Any`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.internal_request_info import AnyRequest
    from neuro.errors import RequestShed


class QueuePriority(Protocol):
    """The priority of a queued request."""

    @property
    def rank(self) -> int:
        """Position in the order of service; lower ranks are served first."""

    @property
    def timeout_s(self) -> float:
        """How long the request may be queued before it is shed."""

    @property
    def reason(self) -> str:
        """The reason for this priority."""

    @property
    def is_prioritized(self) -> bool:
        """Whether the request may go ahead of the queue, within the slots reserved for such
        requests.
        """

    @property
    def is_expensive(self) -> bool:
        """Whether the request's client or URL has caused slow responses."""


class AdmissionState(Protocol):
    """The admission state of one request to an origin."""

    arrived_s: float
    """Monotonic time at which the request reached the admission controller."""
    sent_s: float | None
    """Monotonic time at which it was sent, or None if its latency must not be sampled."""

    @property
    def priority(self) -> QueuePriority | None:
        """The request's priority, or None if overload protection does not apply to it."""


class OriginLoad(Protocol):
    """The load of one origin, as measured by its adaptive concurrency limit."""

    engine_in_flight: int
    """Number of requests with direct slots, which bypass the queue."""
    waiting_count: int
    """Number of queued requests."""
    is_overloaded: bool
    """Whether the origin is overloaded."""
    is_enforced: bool
    """Whether the concurrency limit is being enforced."""
    is_slow_for_all: bool
    """Whether all requests are slow, not only those of particular clients or URLs."""

    def add_listener(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes of the overload state."""


class AdmissionControl(Protocol):
    """The admission controller of one origin. `neuro.overload.admission` documents the methods."""

    @property
    def limiter(self) -> OriginLoad: ...

    @property
    def is_full(self) -> bool: ...

    @property
    def has_priority_capacity(self) -> bool: ...

    def register(self, admission: Any) -> None: ...

    def has_slot_for(self, admission: Any) -> bool: ...

    def has_overflow_capacity(self, *, is_expensive: bool) -> bool: ...

    def is_within_share(self, networks: Any) -> bool: ...

    def should_shed_now(self, priority: Any) -> bool: ...

    def acquire(self, admission: Any, *, is_upload: bool) -> None: ...

    def release(self, admission: Any) -> None: ...

    def record_response(self, admission: Any, status: int, first_byte_s: float) -> None: ...

    def record_latency(self, info: AnyRequest, elapsed_s: float, count: int) -> None: ...

    def record_queue_change(self, queue: Any, count: int) -> None: ...

    def dispatch(self) -> None: ...

    def reprioritize(self, admission: Any, *, is_shared: bool) -> QueuePriority | None: ...

    def make_shed_error(self) -> RequestShed: ...
