"""The requests of one cell of the configuration benchmark, and the cache state that they need.

The benchmark and its test share this module, so that both send the same requests.
"""

from __future__ import annotations

import contextlib
import http.client
import random
import ssl
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from bench.configs.columns import BROWSER_HEADERS
from bench.configs.origin import STALE_AFTER_S
from bench.configs.servers import Nginx, Node
from neuro.engine.cache.rendezvous_hash import rank_nodes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from bench.configs.columns import Column
    from bench.configs.rows import Row
    from bench.servers import Server

_SYLLABLES: Final = [consonant + vowel for consonant in "bcdfghklmnprstvz" for vowel in "aeiou"]
_RANDOM: Final = random.Random(1)
_TLS: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TLS.check_hostname, _TLS.verify_mode = False, ssl.CERT_NONE


@dataclass
class Cell:
    """One row and column on one kind of server. Requests go to the first of `servers`."""

    row: Row
    column: Column
    servers: Sequence[Server]
    headers: dict[str, str] = field(init=False)
    _repeated: list[str] = field(default_factory=list)
    _expires_at_s: float = 0.0

    def __post_init__(self) -> None:
        self.headers = self._make_headers(self.column.headers)

    @property
    def uses_tls(self) -> bool:
        """Whether the requests use HTTPS."""
        return self.row.uses_tls and not self.column.is_plain

    def prepare(self, count: int) -> list[str]:
        """Fill the cache as the column requires, and return the targets for `count` requests.

        If the column repeats its URLs, each is returned once. Call `wait_until_stale` afterwards.
        """
        column = self.column
        if column.urls:
            self._repeated = self._repeated or self._fill_cache()
            return self._repeated
        targets = self.make_targets(count)
        if column.is_stale or column.is_at_owner:
            self.send(targets, server=int(column.is_at_owner))
        if column.is_stale:  # Ages are whole seconds.
            self._expires_at_s = time.monotonic() + STALE_AFTER_S + 1.1
        return targets

    def wait_until_stale(self) -> None:
        """Wait until the prepared responses have expired, if the column needs that."""
        time.sleep(max(0.0, self._expires_at_s - time.monotonic()))

    def make_targets(self, count: int) -> list[str]:
        """Return new request targets. They have no numeric order, which a node would prefetch."""
        row, column, server = self.row, self.column, self.servers[0]
        prefix = row.prefix if column.prefix is None else column.prefix
        if isinstance(server, Nginx) and column.owner > 1:
            prefix = "/peer"
        targets: list[str] = []
        while len(targets) < count:
            name = "".join(_RANDOM.choices(_SYLLABLES, k=7))
            path = f"{prefix}/{column.segment}/{name}{row.suffix}"
            key = f"http://{row.host}{path}".encode()
            if not column.owner or rank_nodes(key, range(1, row.nodes + 1))[0] == column.owner:
                targets.append(self._sign(path) if row.is_signed else path + row.query)
        return targets

    def send(
        self, targets: Sequence[str], headers: dict[str, str] | None = None, server: int = 0
    ) -> list[http.client.HTTPResponse]:
        """Send requests one after another, and return the responses with their bodies consumed."""
        port = self.servers[server].port
        connection = (
            http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=_TLS)
            if self.uses_tls
            else http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        )
        body, responses = bytes(self.column.body_bytes) or None, []
        with contextlib.closing(connection):
            for target in targets:
                connection.request("PUT" if body else "GET", target, body, headers or self.headers)
                responses.append(connection.getresponse())
                responses[-1].read()
        return responses

    def _sign(self, path: str) -> str:
        server = self.servers[0]
        assert isinstance(server, Node | Nginx)
        return server.sign_url(self.row.host, path)

    def _make_headers(self, extra: dict[str, str]) -> dict[str, str]:
        headers = {"Host": self.row.host, **BROWSER_HEADERS, **self.row.headers, **extra}
        return {name: value for name, value in headers.items() if value}

    def _fill_cache(self) -> list[str]:
        targets = self.make_targets(self.column.urls)
        # In a cluster, a node may proxy a peer's object before it keeps its own copy.
        rounds = 1 if self.row.nodes == 1 else 3
        first = self.send(targets * rounds, self._make_headers(self.column.first_headers))[-1]
        if self.column.status == 304:
            self.headers["If-None-Match"] = first.headers["ETag"]
        self.send(targets)
        return targets
