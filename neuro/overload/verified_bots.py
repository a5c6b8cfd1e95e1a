"""Whether a client that calls itself a search engine is one.

Owns their names, and the proof that each of them documents: the address has a name in its domain,
and that name has the address. Nobody waits for it, and nothing is asked on a quiet day. Never a
list of addresses: those rot.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import threading
from typing import TYPE_CHECKING, Final

from neuro.overload.client_history import DAY_S, Recent

if TYPE_CHECKING:
    from neuro.clock import Clock

DOMAINS: Final = {
    # Not googleusercontent.com, where anybody has a name who rents a machine.
    b"googlebot": (".googlebot.com", ".google.com"),
    b"bingbot": (".search.msn.com",),
    b"applebot": (".applebot.apple.com",),
    b"yandex": (".yandex.ru", ".yandex.net", ".yandex.com"),
    b"baiduspider": (".baidu.com", ".baidu.jp"),
    b"seznambot": (".seznam.cz",),
    b"qwantbot": (".qwant.com",),
    b"mojeekbot": (".mojeek.com",),
}
"""By a word of the User-Agent, in lower case."""
LOOKUPS_MAX: Final = 4
"""At once, each in a thread of its own: name servers of liars may be slow, and the loop's threads
are for the names of origins."""
_MS_PER_S: Final = 1_000


def find_domains(agent: bytes) -> tuple[str, ...]:
    """Those of the search engine that a User-Agent in lower case names; none: it names none."""
    return next((domains for word, domains in DOMAINS.items() if word in agent), ())


class SearchEngines:
    """What a node has found out."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._verified: Recent[bool] = Recent(2 * DAY_S)
        self._refuted: Recent[bool] = Recent(600.0)  # or its name server was away
        self._asked: set[str] = set()

    def is_verified(self, address: str) -> bool:
        """Whether it is known to be one."""
        return bool(self._verified.get(hash(address), self._now_s()))

    def verify(self, address: str, domains: tuple[str, ...]) -> None:
        """Finds out for its next request, unless that is known or too many are asked about."""
        if address in self._asked or len(self._asked) >= LOOKUPS_MAX or self.is_verified(address):
            return
        if self._refuted.get(hash(address), self._now_s()):
            return
        self._asked.add(address)
        loop = asyncio.get_running_loop()

        def look_up() -> None:
            is_true = _has_name_in(address, domains)
            with contextlib.suppress(RuntimeError):  # the node has stopped meanwhile
                loop.call_soon_threadsafe(self._note, address, is_true)

        threading.Thread(target=look_up, name="verify-crawler", daemon=True).start()

    def _note(self, address: str, is_true: bool) -> None:
        self._asked.discard(address)
        (self._verified if is_true else self._refuted).put(hash(address), True, self._now_s())

    def _now_s(self) -> float:
        return self._clock.monotonic_ms() / _MS_PER_S


def _has_name_in(address: str, domains: tuple[str, ...]) -> bool:
    try:
        name = socket.getnameinfo((address, 0), socket.NI_NAMEREQD)[0].lower()
        if not name.endswith(domains):
            return False
        # With its dot: a search list of this machine must not make another name of it.
        found = socket.getaddrinfo(name + ".", None, type=socket.SOCK_STREAM)
        return ipaddress.ip_address(address) in {ipaddress.ip_address(row[4][0]) for row in found}
    except (OSError, ValueError):
        return False
