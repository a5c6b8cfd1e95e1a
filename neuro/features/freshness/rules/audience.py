"""Chooses the base URL and the variant for which a site's pages are checked.

The configuration and the sitemap name the host. Visitors show the scheme, the port and the values
of the headers on which pages vary. They count by client, so one client cannot choose for the
others. A site with only wildcard hosts is first read under its visitors' host, or under a guess
until it has had a visitor. If its sitemap names another host, visitors no longer affect the host.
The same holds for a port that is not the node's. This module does no I/O and has no clock.
"""

from __future__ import annotations

from collections import Counter
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Collection

CLIENTS_MAX: Final = 64
HOLD_S_MIN: Final = 15.0
HOLD_S_MAX: Final = 600.0
"""The range of the time for which a new value is kept. It doubles with each change."""


class Majority:
    """The value that most recent clients use. It changes rarely, because pages are then fetched."""

    def __init__(self, value: bytes = b"") -> None:
        self.value = value
        self._by_client: dict[int, bytes] = {}
        self._kept_until_s = -inf
        self._delay_s = HOLD_S_MIN

    def record(self, value: bytes, client: int, now_s: float, *, is_usual: bool = True) -> None:
        """Count a client's use of a value, which wins with over twice the current one's clients.

        One client is enough only for the first value, and only if that is a usual one.
        """
        self._by_client.pop(client, None)
        self._by_client[client] = value
        if len(self._by_client) > CLIENTS_MAX:
            del self._by_client[next(iter(self._by_client))]
        if value == self.value or now_s < self._kept_until_s:
            return
        counts = Counter(self._by_client.values())
        current_count = counts[self.value]
        if self.value or not is_usual:
            current_count = max(1, current_count)
        if counts[value] > 2 * current_count:
            self.value = value
            self._kept_until_s = now_s + self._delay_s
            self._delay_s = min(HOLD_S_MAX, 2 * self._delay_s)


class BaseUrl:
    """The scheme and authority of the pages to check."""

    def __init__(
        self, configured: bytes, saved: bytes, own_ports: Collection[int], guess: bytes = b""
    ) -> None:
        """Create the choice.

        Args:
            configured: Empty if the site has only wildcard hosts.
            guess: The base URL of such a site until a visitor shows the real one.
        """
        self._named = configured
        self._guess = guess
        self._own_ports = {b"%d" % port for port in own_ports}
        self._is_host_fixed = bool(configured)
        self._majority = Majority(saved)
        self._has_usual_visitors = False

    @property
    def value(self) -> bytes:
        """The base URL. It is empty if it is unknown and there is no guess."""
        if not self.is_known:
            return self._guess
        visited = self._majority.value
        return visited if visited and self._has_named_host(visited) else self._named

    @property
    def is_known(self) -> bool:
        """Whether the configuration or a visitor has named a host."""
        return self._is_host_fixed or bool(self._majority.value)

    def record_listed(self, base: bytes) -> None:
        """Record the base URL of the sitemap's pages, which the site must serve."""
        # Some applications list whatever host a request names, which proves nothing.
        has_other_host = _split_authority(base)[0] != _split_authority(self.value)[0]
        if not self.is_known:
            # The guess may have reached another virtual host, so its sitemap is only a guess too.
            if has_other_host:
                self._guess = base
            return
        if has_other_host:
            self._is_host_fixed = True
        if not self._is_usual(self.value) and self.value != base:  # A client may have chosen it.
            self._has_usual_visitors = True
            self._majority = Majority()
        self._named = base

    def record_visit(self, base: bytes, client: int, now_s: float) -> None:
        """Count a person's view of a cached page."""
        host, _ = _split_authority(base)
        if not host or not self._has_named_host(base):
            return
        # Another port is right only behind a port mapping, and then no visitor has a usual one.
        is_usual = self._is_usual(base)
        if is_usual:
            self._has_usual_visitors = True
        elif self._has_usual_visitors:
            return
        self._majority.record(base, client, now_s, is_usual=is_usual)

    def _is_usual(self, base: bytes) -> bool:
        _, port = _split_authority(base)
        return not port or port in self._own_ports or base == self._named or not self._named

    def _has_named_host(self, base: bytes) -> bool:
        host, _ = _split_authority(base)
        named_host, _ = _split_authority(self._named)
        return host == named_host or not self._is_host_fixed


def _split_authority(base: bytes) -> tuple[bytes, bytes]:
    authority = split_key(base).authority
    host, separator, port = authority.rpartition(b":")
    return (host, port) if separator and port.isdigit() else (authority, b"")
