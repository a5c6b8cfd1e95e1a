"""Interfaces through which an origin's connection pool consults overload protection.

`neuro.overload` implements them. They are declared here because that package is a higher layer. The
pool and its queue pass admission requests and priorities back to the controller unchanged, so those
arguments are `Any`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.request_info import AnyRequest
    from neuro.errors import TurnedAway


class QueuePriority(Protocol):
    """The priority of a queued request."""

    @property
    def rank(self) -> int:
        """Position in the order of service; lower ranks are served first."""

    @property
    def patience_s(self) -> float:
        """How long the request may be queued before it is shed."""

    @property
    def why(self) -> str:
        """The reason for this priority."""

    @property
    def is_in_front(self) -> bool:
        """Whether the request is prioritized."""

    @property
    def is_dear(self) -> bool:
        """Whether the request's client or URL has caused slow responses."""


class AdmissionClaim(Protocol):
    """The admission state of one request to an origin."""

    asked_s: float
    """Monotonic time at which the request reached the admission controller."""
    sent_s: float | None
    """Monotonic time at which it was sent, or None if its latency must not be sampled."""

    @property
    def rating(self) -> QueuePriority | None:
        """The request's priority, or None if overload protection does not apply to it."""


class OriginLoad(Protocol):
    """The load of one origin, as measured by its adaptive concurrency limit."""

    engine_in_flight: int
    """Number of fast-path requests in flight to the origin."""
    waiting_count: int
    """Number of queued requests."""
    is_suffering: bool
    """Whether the origin is overloaded."""
    is_in_force: bool
    """Whether the concurrency limit is being enforced."""
    is_slow_for_all: bool
    """Whether all requests are slow, not only those of particular clients or URLs."""

    def watch(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes of the overload state."""


class Admission(Protocol):
    """The admission controller of one origin. `neuro.overload.admission` documents the methods."""

    @property
    def strain(self) -> OriginLoad: ...

    @property
    def is_full(self) -> bool: ...

    @property
    def has_room_in_front(self) -> bool: ...

    def meet(self, claim: Any) -> None: ...

    def has_place_for(self, claim: Any) -> bool: ...

    def has_room_beside(self, *, is_dear: bool) -> bool: ...

    def is_modest(self, networks: Any) -> bool: ...

    def is_hopeless(self, rating: Any) -> bool: ...

    def enter(self, claim: Any, *, is_upload: bool) -> None: ...

    def leave(self, claim: Any) -> None: ...

    def note_head(self, claim: Any, status: int) -> None: ...

    def note_answers(self, facts: AnyRequest, elapsed_s: float, count: int) -> None: ...

    def note_waiting(self, queue: Any, count: int) -> None: ...

    def serve(self) -> None: ...

    def rate_again(self, claim: Any, *, is_for_others: bool) -> QueuePriority | None: ...

    def turn_away(self, claim: Any) -> TurnedAway: ...
