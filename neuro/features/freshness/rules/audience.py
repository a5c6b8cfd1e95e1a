"""Chooses the base URL (scheme, host and port) and the `Vary` variant with which a site's pages are
fetched in the background, so that they are the ones that visitors request.

The configuration and the sitemap name the host. Visitors' requests show the scheme, the port and
the values of the headers on which pages vary. Each client is counted once, so one client cannot
choose for the others.

A site with only wildcard hosts is first fetched under its visitors' host, or under a guessed one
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
"""The upper limit on how long a newly chosen base URL or variant for background requests is kept
before visitors can change it again. That time starts at `HOLD_S_MIN`, and doubles with each change.
"""


class Majority:
    """Tracks the value that most recent clients use, such as their `Accept-Language`.

    The choice changes only rarely, because each change can make the node fetch all pages of the
    site again.
    """

    def __init__(self, value: bytes = b"") -> None:
        self.value = value
        self._by_client: dict[int, bytes] = {}
        self._kept_until_s = -inf
        self._delay_s = HOLD_S_MIN

    def record(self, value: bytes, client: int, now_s: float, *, is_usual: bool = True) -> None:
        """Record that a client uses a value, and choose that value if it now has more than twice as
        many recent clients as the current choice.

        A single client can decide only if nothing has been chosen yet and `is_usual` is true. That
        flag is false for a suspicious value, such as a port on which the node does not listen.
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
    """Chooses the scheme, host and port under which a site's pages are fetched in the background,
    from the configuration, the sitemap and the visitors' requests.
    """

    def __init__(
        self, configured: bytes, saved: bytes, own_ports: Collection[int], guess: bytes = b""
    ) -> None:
        """Start choosing the base URL for a site's background requests.

        Args:
            configured: The base URL from the site's settings. Empty if it has only wildcard hosts.
            saved: The base URL that was in use before a restart or a failover, or empty.
            own_ports: The ports on which this node serves clients.
            guess: The base URL to use for a site with only wildcard hosts, until a visitor's
                request shows the real one.
        """
        self._named = configured
        self._guess = guess
        self._own_ports = {b"%d" % port for port in own_ports}
        self._is_host_fixed = bool(configured)
        self._majority = Majority(saved)
        self._has_usual_visitors = False

    @property
    def value(self) -> bytes:
        """The scheme, host and port for the site's background requests, such as
        `https://example.org`. Empty if the host is unknown and cannot be guessed.
        """
        if not self.is_known:
            return self._guess
        visited = self._majority.value
        return visited if visited and self._has_named_host(visited) else self._named

    @property
    def is_known(self) -> bool:
        """Whether the site's host name is known from the configuration or from a visitor's request,
        and not just guessed.
        """
        return self._is_host_fixed or bool(self._majority.value)

    def record_listed(self, base: bytes) -> None:
        """Record the scheme, host and port of the URLs in the site's sitemap, which background
        requests may then adopt. The caller must have verified that this site serves that host.
        """
        # Some applications list whatever host a request names, which proves nothing.
        has_other_host = _split_authority(base)[0] != _split_authority(self.value)[0]
        if not self.is_known:
            # The guess may have reached another virtual host, so its sitemap is only a guess too.
            if has_other_host:
                self._guess = base
            return
        if has_other_host:
            self._is_host_fixed = True
        # A hostile client may have chosen the unusual port, so the sitemap overrides it.
        if not self._is_usual(self.value) and self.value != base:
            self._has_usual_visitors = True
            self._majority = Majority()
        self._named = base

    def record_visit(self, base: bytes, client: int, now_s: float) -> None:
        """Count the scheme, host and port under which a visitor has received a cached page.
        Background requests use the ones that most visitors use.
        """
        host, _ = _split_authority(base)
        if not host or not self._has_named_host(base):
            return
        # A port that is not the node's is correct only behind a port mapping. In that case, no
        # visitor uses the node's own port or the default one.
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
