"""Publishing of ACME challenge responses during validation.

HTTP-01 and TLS-ALPN-01 responses are kept in the system table, so every node of a cluster can serve
them. DNS-01 is delegated to the DNS service; `dns_challenge` handles zones at other providers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from neuro.cluster.metadata import owners
from neuro.engine.settings import Certificate
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.system.table import SystemTable
    from neuro.engine.settings import TlsEngine

HTTP_01: Final = "http-01"
TLS_ALPN_01: Final = "tls-alpn-01"
DNS_01: Final = "dns-01"
METHODS: Final = (HTTP_01, TLS_ALPN_01)
"""Challenge types that a web server can complete without DNS."""
PREFIX: Final = owners.ACME_CHALLENGES.prefix
_HTTP: Final = "acme-challenge/http/"
_TLS: Final = "acme-challenge/tls/"
_KEY_MARK: Final = b"-----BEGIN PRIVATE KEY-----"


class AcmeFailed(NeuroCacheError):
    """An ACME operation failed.

    Attributes:
        is_limited: Whether the server reported a rate limit.
        is_counted: Whether the server rejected the request. A few rejections block the name for
            hours.
    """

    code = "acme_failed"
    is_limited: bool = False
    is_counted: bool = False


@dataclass(frozen=True, slots=True)
class ChallengeResponse:
    """ACME challenge response: `text` for HTTP-01 and DNS-01, or a TLS-ALPN-01 certificate."""

    name: str
    token: str
    text: bytes = b""
    certificate: Certificate | None = None
    is_in_dns: bool = False


@runtime_checkable
class DnsChallenges(Protocol):
    """A name server that can publish one DNS-01 challenge response of this node."""

    async def show(self, text: bytes) -> None: ...

    async def clear(self) -> None: ...


class ChallengeResponses:
    """The ACME challenge responses that this node currently serves. Event loop only."""

    def __init__(
        self,
        table: SystemTable,
        engine: TlsEngine,
        dns: DnsChallenges | None = None,
        serve_http: Callable[[dict[bytes, bytes]], None] = lambda _: None,
    ) -> None:
        self._dns = dns
        self._serve_http = serve_http
        self._table = table
        self._engine = engine
        self._published: dict[str, bytes] = {}
        self.close = table.watch(owners.ACME_CHALLENGES, lambda _: self._on_store_change())
        self._on_store_change()

    async def show(self, challenge: ChallengeResponse) -> None:
        """Publish a challenge response, and return once every caught-up node serves it.

        Raises:
            OSError: The response cannot be stored.
        """
        if challenge.is_in_dns and self._dns is not None:
            await self._dns.show(challenge.text)
            return
        if challenge.certificate is None:
            name, value = _HTTP + challenge.token, challenge.text
        else:
            name = _TLS + challenge.name
            value = challenge.certificate.chain_pem + challenge.certificate.key_pem
        await self._table.put(name, value)
        # Followers have the entry now, but learn of its commit only with the next one. Write again,
        # because the ACME server may contact one of them first.
        await self._table.put(name, value)

    async def clear(self) -> None:
        """Remove all published challenge responses."""
        if self._dns is not None:
            await self._dns.clear()
        for name in self._table.items(PREFIX):
            await self._table.put(name, None)

    def _on_store_change(self) -> None:
        pending = self._table.items(_HTTP).items()
        self._serve_http({name.removeprefix(_HTTP).encode(): text for name, text in pending})
        published = self._table.items(_TLS)
        if published != self._published:
            self._published = published
            self._engine.set_challenges(
                {name.removeprefix(_TLS): _split(name, both) for name, both in published.items()}
            )


def _split(name: str, both: bytes) -> Certificate:
    at = both.index(_KEY_MARK)
    return Certificate((name.removeprefix(_TLS),), both[:at], both[at:])
