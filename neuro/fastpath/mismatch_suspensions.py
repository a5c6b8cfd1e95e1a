"""Temporary suspensions of the miss fast path, after the self-check has found a mismatch.

Clients and origins choose the input that is checked, so a mismatch must never disable the fast path
for the whole node or until a restart. A suspension covers one request shape of one site (a method
and a set of header names), or one site if the stored response was wrong. It expires by itself.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.http.headers import Header

SUSPENSION_S: Final = 300.0
SUSPENSIONS_MAX: Final = 256
"""At this limit, a new suspension replaces the oldest one."""


class Scope(NamedTuple):
    """The requests that a suspension covers; without a method, all requests of the site."""

    hosts: tuple[str, ...]  # These identify the site, also across reloads.
    method: bytes = b""
    header_names: frozenset[bytes] = frozenset()

    @classmethod
    def of_request(cls, hosts: Iterable[str], method: bytes, headers: Iterable[Header]) -> Scope:
        """Return the scope of all requests with this site, method and set of header names."""
        return cls(tuple(hosts), method, frozenset(name.lower() for name, _ in headers))

    @property
    def whole_site(self) -> Scope:
        """The scope of all requests of the same site."""
        return Scope(self.hosts)


class Suspensions:
    """The active suspensions. Calls `on_change` when one begins or expires."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._timers: dict[Scope, asyncio.TimerHandle] = {}

    def __len__(self) -> int:
        return len(self._timers)

    def covers(self, scope: Scope) -> bool:
        """Whether requests of this scope must take the Python path."""
        return scope in self._timers or scope.whole_site in self._timers

    def add(self, scope: Scope) -> None:
        """Suspend the fast path for `SUSPENSION_S` seconds, unless it is suspended already."""
        if self.covers(scope):
            return
        if len(self._timers) >= SUSPENSIONS_MAX:
            self._timers.pop(next(iter(self._timers))).cancel()
        loop = asyncio.get_running_loop()
        self._timers[scope] = loop.call_later(SUSPENSION_S, self._expire, scope)
        self._on_change()

    def clear(self) -> None:
        """Cancel all timers at shutdown, without calling `on_change`."""
        while self._timers:
            self._timers.popitem()[1].cancel()

    def _expire(self, scope: Scope) -> None:
        del self._timers[scope]
        self._on_change()
