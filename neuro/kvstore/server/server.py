"""TCP server for the KV store's framed client API.

This module runs the listener and maps errors to responses. Requests on one connection run
concurrently. Each response carries its request's ID and is sent as soon as it is ready.

    -> {"id": 1, "op": "put", "key": "k", "value": "v"}
    <- {"id": 1, "ok": true, "revision": 7, ...}
    <- {"id": 1, "ok": false, "error": {"code": "not_leader", "certain": true, "leader": {...}}}
    <- {"id": 2, "event": "changes", "revision": 9, "changes": [...]}
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, cast

from neuro.errors import FrameError, NeuroCacheError
from neuro.framing import FrameDecoder, FrameEncoder
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.client_protocol.request_limits import REQUEST_BYTES_MAX
from neuro.kvstore.driver.membership_changes import NotCaughtUp
from neuro.kvstore.replica.interfaces import OutcomeUnknown, ReplicaError, split_member_address
from neuro.kvstore.server.backpressure import Backpressure
from neuro.kvstore.server.connection import ApiConnection
from neuro.kvstore.server.extensions import Extensions, Message
from neuro.kvstore.server.handlers import RequestHandlers
from neuro.kvstore.server.streams import Streams
from neuro.raft import NotLeader
from neuro.util.fd_limits import cap_connections
from neuro.util.listener import Listener, bind_listener
from neuro.util.service import Service

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator

    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.replica.interfaces import Replica
    from neuro.kvstore.state_machine import CommandResult, KvStateMachine

CONNECTION_COUNT_MAX: Final = 4_096
LISTEN_BACKLOG: Final = 1_024
"""TCP listen backlog, sized for many clients reconnecting after a restart."""
_log = logging.getLogger("neuro.kvstore")
IDLE_S: Final = 60.0
"""Seconds after which a node without a KV store closes a client connection."""


class ClientApi(Service):
    """Server that exposes one replica of the KV store to clients."""

    def __init__(
        self,
        replica: Replica[CommandResult],
        machine: KvStateMachine,
        extensions: Extensions | None = None,
        *,
        bind: tuple[str, int] = ("127.0.0.1", 0),
        tls: ssl.SSLContext | None = None,
        trust: TrustStore | None = None,
    ) -> None:
        """`trust` has additional checks for client certificates that passed TLS verification."""
        self.address = bind
        """Host and port. Port 0 is replaced by a free port when the server is entered."""
        self.replica = replica
        self.extensions = extensions or Extensions()
        self.requests = RequestHandlers(replica, machine, self.extensions)
        self.streams = Streams(replica, machine)
        self.backpressure = Backpressure()
        self.user_lookup_lock = asyncio.Lock()
        self._connections: set[ApiConnection] = set()
        self._tls = tls
        self._trust = trust

    @property
    def connection_count(self) -> int:
        """Number of open client connections."""
        return len(self._connections)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Listen. The exit closes all connections, abandoning their pending requests.

        Raises:
            OSError: The address cannot be bound.
        """
        listener = Listener(
            bind_listener(*self.address),
            lambda: ApiConnection(self),
            backlog=LISTEN_BACKLOG,
            tls=self._tls,
            plaintext_handlers=self.extensions.protocols,
        )
        listener.open()
        self.address = listener.address
        yield
        listener.close()
        await asyncio.gather(*(connection.close() for connection in list(self._connections)))
        self.streams.close()

    def is_trusted(self, transport: asyncio.Transport) -> bool:
        """Whether the peer certificate of a TLS connection is trusted."""
        if self._trust is None:
            return True
        # Imported lazily, so that a process without TLS does not load `cryptography`.
        from neuro.kvstore.mtls.certificates import CertificateError  # noqa: PLC0415

        try:
            self._trust.admit(transport)
        except CertificateError as error:
            _log.warning("kv client rejected", extra={"reason": error.message})
            return False
        return True

    def admit(self, connection: ApiConnection) -> bool:
        """Register a connection, evicting the longest idle one if at the limit.

        Returns:
            False if the limit is reached and no connection is idle.
        """
        if len(self._connections) >= cap_connections(CONNECTION_COUNT_MAX, 32):
            idle = [known for known in self._connections if known.is_idle]
            if not idle:
                return False
            longest = min(idle, key=lambda known: known.used_s)
            self._connections.discard(longest)
            longest.disconnect()
        self._connections.add(connection)
        return True

    def on_closed(self, connection: ApiConnection) -> None:
        """Unregister a closed connection."""
        self._connections.discard(connection)

    def describe_error(self, error: NeuroCacheError) -> Message:
        """Convert an exception to the `error` object of a KV API response.

        Its `certain` field is true if the request is known to have had no effect.
        """
        described: Message = {"code": error.code, "message": error.message, "certain": True}
        if isinstance(error, ClientError):
            described.update(error.details)
            described["code"] = error.remote_code or error.code
        elif isinstance(error, NotLeader):
            hint = self.replica.leader_hint()
            # A member address lists the Raft port first, but clients need the client port.
            client = split_member_address(hint.address)[1] or hint.address
            described["leader"] = {"node": hint.node, "address": client}
        elif isinstance(error, NotCaughtUp):
            described["passes"] = True
        elif isinstance(error, OutcomeUnknown):
            described["certain"] = False
        elif isinstance(error, ReplicaError) and error.code == "replica_stopped":
            # The replica may have stopped while the command was in flight.
            described["certain"] = False
        return described


# -- On a node without a KV store, respond with an explanatory error.


class _RejectingProtocol(asyncio.Protocol):
    """Connection that responds to every request with a `no_store` error."""

    def __init__(self, reason: str) -> None:
        self._reason = reason
        self._decoder = FrameDecoder(frame_bytes_max=REQUEST_BYTES_MAX)
        self._encoder = FrameEncoder()
        self._transport: asyncio.Transport | None = None
        self._end: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._end = asyncio.get_running_loop().call_later(IDLE_S, self._transport.close)

    def connection_lost(self, _error: Exception | None) -> None:
        if self._end is not None:
            self._end.cancel()

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        error = {"code": "no_store", "message": self._reason, "certain": True}
        try:
            self._decoder.feed(data)
            for message, encoding in self._decoder:
                response = {"id": message.get("id", 0), "ok": False, "error": error}
                self._transport.write(self._encoder.encode(response, encoding))
        except FrameError:
            self._transport.close()


async def reject_clients(
    host: str, port: int, reason: str, *, tls: ssl.SSLContext | None = None
) -> asyncio.Server:
    """Start a server that rejects every KV request with `reason`. The caller closes it.

    Raises:
        OSError: The address cannot be bound.
    """
    loop = asyncio.get_running_loop()
    return await loop.create_server(
        lambda: _RejectingProtocol(reason), sock=bind_listener(host, port), ssl=tls
    )
