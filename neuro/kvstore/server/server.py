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
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError
from neuro.kvstore.client_protocol.errors import ClientError, InvalidRequest
from neuro.kvstore.driver.membership_changes import NotCaughtUp
from neuro.kvstore.replica.interfaces import OutcomeUnknown, ReplicaError, split_member_address
from neuro.kvstore.server.backpressure import Backpressure
from neuro.kvstore.server.connection import ApiConnection
from neuro.kvstore.server.extensions import Extensions, Message, StreamHandler
from neuro.kvstore.server.handlers import Proposal, RequestHandlers, make_write_response
from neuro.kvstore.server.streams import Streams
from neuro.raft import NotLeader
from neuro.util.fd_limits import cap_connections
from neuro.util.listener import Listener, bind_listener
from neuro.util.service import Service

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Callable

    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.replica.interfaces import Replica
    from neuro.kvstore.state_machine import CommandResult, KvStateMachine

CONNECTION_COUNT_MAX: Final = 4_096
LISTEN_BACKLOG: Final = 1_024
"""TCP listen backlog, sized for many clients reconnecting after a restart."""
_log = logging.getLogger("neuro.kvstore")


class ApiServer(Service):
    """Server of the KV API's protocol and access rules. A subclass adds the operations."""

    replica: Replica[CommandResult]
    """Runs the operations in `writes` and `reads`. A server without those has none."""

    def __init__(
        self,
        extensions: Extensions | None = None,
        *,
        bind: tuple[str, int] = ("127.0.0.1", 0),
        tls: ssl.SSLContext | None = None,
        trust: TrustStore | None = None,
    ) -> None:
        """`trust` has additional checks for client certificates that passed TLS verification."""
        self.address = bind
        """Host and port. Port 0 is replaced by a free port when the server is entered."""
        self.extensions = extensions or Extensions()
        self.writes: dict[str, Callable[[Message], Proposal]] = {}
        self.reads: dict[str, Callable[[Message], Message]] = {}
        self.backpressure = Backpressure()
        self.user_lookup_lock = asyncio.Lock()
        self._connections: set[ApiConnection] = set()
        self._tls = tls
        self._trust = trust

    def find_stream(self, op: str) -> StreamHandler | None:
        """Return the handler of an operation that responds with events, if `op` is one."""
        return self.extensions.streams.get(op)

    async def call(self, op: str, message: Message, timeout_ms: int) -> Message:
        """Run an operation with one response. The caller has checked the client's permission."""
        if (call := self.extensions.calls.get(op)) is None:
            raise InvalidRequest(f"unknown operation `{op}`")
        return await call(message, timeout_ms)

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


class ClientApi(ApiServer):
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
        super().__init__(extensions, bind=bind, tls=tls, trust=trust)
        self.replica = replica
        self.requests = RequestHandlers(replica, machine, self.extensions)
        self.writes, self.reads = self.requests.writes, self.requests.reads
        self.streams = Streams(replica, machine)

    async def _lifespan(self) -> AsyncIterator[None]:
        async for _ in super()._lifespan():
            yield
        self.streams.close()

    def find_stream(self, op: str) -> StreamHandler | None:
        return self.streams.handlers.get(op) or super().find_stream(op)

    async def call(self, op: str, message: Message, timeout_ms: int) -> Message:
        if (write := self.writes.get(op)) is not None:
            payload, frees = write(message)
            applied = await self.replica.propose(payload, frees_space=frees, timeout_ms=timeout_ms)
            return make_write_response(applied.result)
        if (read := self.reads.get(op)) is not None:
            await self.replica.read_barrier(timeout_ms=timeout_ms)
            return read(message)
        if (call := self.requests.calls.get(op)) is not None:
            return await call(message, timeout_ms)
        return await super().call(op, message, timeout_ms)
