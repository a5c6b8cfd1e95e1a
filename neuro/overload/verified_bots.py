"""Verification of search engine bots by forward-confirmed reverse DNS.

Each listed search engine documents this method; address lists would become outdated. Lookups run in
the background, and only during overload.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import threading
from typing import TYPE_CHECKING, Final

from neuro.overload.client_history import DAY_S, ExpiringMap

if TYPE_CHECKING:
    from neuro.util.clock import Clock

DOMAINS: Final = {
    # googleusercontent.com is excluded, because any cloud customer gets a name there.
    b"googlebot": (".googlebot.com", ".google.com"),
    b"bingbot": (".search.msn.com",),
    b"applebot": (".applebot.apple.com",),
    b"yandex": (".yandex.ru", ".yandex.net", ".yandex.com"),
    b"baiduspider": (".baidu.com", ".baidu.jp"),
    b"seznambot": (".seznam.cz",),
    b"qwantbot": (".qwant.com",),
    b"mojeekbot": (".mojeek.com",),
}
"""Reverse DNS suffixes of each search engine, keyed by a lowercase User-Agent substring."""
LOOKUPS_MAX: Final = 4
"""Maximum concurrent lookups. Each has its own thread, because an impostor's name server may be
slow and the event loop's executor is needed to resolve origins.
"""
_MS_PER_S: Final = 1_000


def find_domains(agent: bytes) -> tuple[str, ...]:
    """Return the DNS suffixes of the search engine in a lowercase User-Agent, or ()."""
    return next((domains for token, domains in DOMAINS.items() if token in agent), ())


class BotVerifier:
    """Cache of reverse DNS checks on clients that claim to be search engine bots."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._verified: ExpiringMap[bool] = ExpiringMap(2 * DAY_S)
        self._refuted: ExpiringMap[bool] = ExpiringMap(600.0)  # Includes DNS failures.
        self._pending: set[str] = set()

    def is_verified(self, address: str) -> bool:
        """Whether this IP address has already been verified as a search engine bot."""
        return bool(self._verified.get(hash(address), self._now_s()))

    def verify(self, address: str, domains: tuple[str, ...]) -> None:
        """Start a background DNS check that `address` belongs to one of `domains`.

        Does nothing if the result is cached or `LOOKUPS_MAX` checks are running.
        """
        if (
            address in self._pending
            or len(self._pending) >= LOOKUPS_MAX
            or self.is_verified(address)
        ):
            return
        if self._refuted.get(hash(address), self._now_s()):
            return
        self._pending.add(address)
        loop = asyncio.get_running_loop()

        def look_up() -> None:
            is_genuine = _has_name_in(address, domains)
            with contextlib.suppress(RuntimeError):  # The event loop may have closed.
                loop.call_soon_threadsafe(self._record_result, address, is_genuine)

        threading.Thread(target=look_up, name="verify-crawler", daemon=True).start()

    def _record_result(self, address: str, is_genuine: bool) -> None:
        self._pending.discard(address)
        (self._verified if is_genuine else self._refuted).put(hash(address), True, self._now_s())

    def _now_s(self) -> float:
        return self._clock.monotonic_ms() / _MS_PER_S


def _has_name_in(address: str, domains: tuple[str, ...]) -> bool:
    try:
        # `getnameinfo` holds the GIL in Debian 12's Python, which would stall the event loop.
        name = socket.gethostbyaddr(address)[0].lower()
        if not name.endswith(domains):
            return False
        # The trailing dot prevents the resolver from applying the host's search list.
        found = socket.getaddrinfo(name + ".", None, type=socket.SOCK_STREAM)
        return ipaddress.ip_address(address) in {ipaddress.ip_address(row[4][0]) for row in found}
    except (OSError, ValueError):
        return False
