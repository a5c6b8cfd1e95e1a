"""A blocking interface to `Client`, for commands that make a few calls and then exit.

Each call has its own event loop and connection. Responses are returned in their JSON form: bytes
are text if they are valid UTF-8, and otherwise base64 in a field named `NAME_b64`.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, cast

from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import InvalidKey
from neuro.kvstore.client_protocol.json_bytes import make_json_ready

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence

    from neuro.kvstore.client.connection import Message
    from neuro.kvstore.client_protocol.errors import ClientError
    from neuro.kvstore.client_protocol.member_status import MemberStatus
    from neuro.util.units import Address

_CLOSE_TIMEOUT_S: Final = 1.0
"""A hung member never completes the TLS shutdown."""


@dataclass(frozen=True, slots=True)
class BlockingClient:
    """Synchronous client of the KV store. Every request method can raise a `ClientError`."""

    endpoints: Sequence[Address]
    timeout_ms: int
    tls: ssl.SSLContext | None = None

    def at(self, endpoint: Address) -> BlockingClient:
        """Return a copy of this client that connects only to `endpoint`, without failover."""
        return replace(self, endpoints=[endpoint])

    def call(self, op: str, **arguments: Any) -> Message:
        """Run one operation. A write is retried only if it certainly had no effect.

        Raises:
            OutcomeUnknown: A write may have been applied.
        """
        _check_keys(arguments)
        with self._open() as (runner, client):
            response = runner.run(client.call(op, timeout_ms=self.timeout_ms, **arguments))
        result = {name: item for name, item in response.items() if name not in ("id", "ok")}
        return dict(make_json_ready(result))

    def read_status(self) -> MemberStatus:
        """Return the status of the first member that responds."""
        return cast("MemberStatus", self.call("status"))

    def stream(self, op: str, *, silence_s: float) -> Iterator[Message]:
        """Yield the events of the streaming operation `op`, such as a snapshot download.

        Unlike in `call`, binary values stay `bytes` and are not converted to text.

        Raises:
            ConnectionLost: The connection ended, or no event arrived for `silence_s` seconds.
        """
        with self._open() as (runner, client):
            yield from _iterate(runner, client.stream(op, silence_s=silence_s))

    def watch(
        self, key: str, *, on_outage: Callable[[ClientError], None], **arguments: Any
    ) -> Iterator[Message]:
        """Yield the changes to a key or key prefix, with the arguments of `Client.watch`.

        The call fails if no member responds at the start. Later outages are retried.
        """
        _check_keys(key)
        with self._open() as (runner, client):
            runner.run(client.call("status"))
            changes = client.watch(key, on_outage=on_outage, **arguments)
            yield from map(make_json_ready, _iterate(runner, changes))

    @contextlib.contextmanager
    def _open(self) -> Iterator[tuple[asyncio.Runner, Client]]:
        client = Client(self.endpoints, timeout_ms=self.timeout_ms, tls=self.tls, fails_fast=True)
        with asyncio.Runner() as runner:
            try:
                yield runner, client
            finally:
                with contextlib.suppress(TimeoutError):
                    runner.run(asyncio.wait_for(client.close(), _CLOSE_TIMEOUT_S))


def _iterate(runner: asyncio.Runner, events: AsyncIterator[Message]) -> Iterator[Message]:
    async def get_next() -> Message | None:
        return await anext(events, None)

    while (event := runner.run(get_next())) is not None:
        yield event


def _check_keys(value: object) -> None:
    """Reject surrogates, which Python uses for command line arguments that are not UTF-8."""
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            _check_keys(item)
    elif isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError as error:
            raise InvalidKey("invalid key: expected valid Unicode, encoded as UTF-8") from error
