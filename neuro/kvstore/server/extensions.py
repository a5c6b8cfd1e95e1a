"""The interface through which an application adds its own requests to the KV API's port."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from neuro.raft import Change
from neuro.raft.message_validation import NODE_ID_MAX

if TYPE_CHECKING:
    from neuro.util.listener import PlaintextHandler

Message = dict[str, Any]
"""A decoded request, response or event."""
CallHandler = Callable[[Message, int], Awaitable[Message]]
"""Takes a request and its timeout in milliseconds, and returns the fields of the response."""
StreamHandler = Callable[[Message], AsyncIterator[Message]]
"""Takes a request and yields the events of its response."""
ChangeGuard = Callable[[Sequence[Change]], AbstractAsyncContextManager[object]]
"""Surrounds a membership change on the leader, and can reject it."""


@dataclass(slots=True)
class Extensions:
    """An application's additions to a KV server.

    The server reads the tables on each request, so handlers may be added or replaced while it runs.
    The operations require the admin role, and their names must differ from the KV store's own. A
    handler rejects a request by raising a `NeuroCacheError`.
    """

    calls: dict[str, CallHandler] = field(default_factory=dict)
    """Operations with one response, by name."""
    streams: dict[str, StreamHandler] = field(default_factory=dict)
    """Operations that respond with a stream of events, by name."""
    protocols: dict[bytes, PlaintextHandler] = field(default_factory=dict)
    """Other protocols on the same port, by the first byte that their clients send."""
    node_id_max: int = NODE_ID_MAX
    """Highest ID of a member that a client may add."""
    guard_change: ChangeGuard = nullcontext
    """Applies to each requested change that does not have the flag `force`."""
    find_problems: Callable[[], list[str]] = list
    """Returns the application's `problems` for the response to `health`."""
    list_left: Callable[[], Collection[int]] = tuple
    """Returns the learners whose absence is no fault, for the response to `members`."""
