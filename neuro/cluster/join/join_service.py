"""Background tasks of a node with `cluster.managed_ca`: joins, renewals and the key list.

The protocol is in `join_protocol`.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from neuro.cluster.join.cert_renewer import CertificateRenewer
from neuro.cluster.join.join_protocol import MARK, REQUEST_TIMEOUT_S, decode_request, read_request
from neuro.cluster.join.join_server import POLL_S, JoinServer
from neuro.cluster.join.key_list_sync import ACKNOWLEDGMENT, PUSH_OP, KeyListSync
from neuro.cluster.join.managed_ca import CaState, ManagedCa
from neuro.cluster.join.removal_check import RemovalCheck
from neuro.cluster.metadata import owners
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.raft import RaftError
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Watcher
from neuro.util.units import unmap_ipv4

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.config.sections.cluster import ClusterConfig
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.certificates import TlsFiles
    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.server.extensions import Extensions
    from neuro.kvstore.transport import MemberTransport
    from neuro.util.handshake_queue import HandshakeQueue

_log = logging.getLogger("neuro.server")


class Issuer(NamedTuple):
    """The parts of a member that issue certificates and join tokens."""

    ca: ManagedCa
    join_server: JoinServer


class JoinService(Service):
    """A member's join endpoint, certificate operations and certificate renewal."""

    def __init__(
        self,
        files: TlsFiles,
        trust: TrustStore,
        driver: Driver[Any],
        transport: MemberTransport,
        table: ClusterTable,
        config: ClusterConfig,
        extensions: Extensions,
        reload: Callable[[], None],
    ) -> None:
        """`reload` loads replaced certificate files into all TLS contexts."""
        self._transport = transport
        self._driver = driver
        self._table = table
        self._keys = KeyListSync(files, trust, driver, transport)
        self._installed: CaState | None = None
        self._renewer = CertificateRenewer(files, driver, self._keys, reload)
        self._removal_check = RemovalCheck(files, trust, driver)
        options = {"cluster.name": config.name, "cluster.transport": config.transport}
        ca = ManagedCa(driver, table, trust, files.ca.parent)
        server = JoinServer(driver, table, trust, ca, options, extensions.guard_change)
        self.issuer = Issuer(ca, server)
        extensions.protocols[MARK] = self._serve
        extensions.calls.update(
            join_token_create=server.create_token,
            join_token_revoke=server.revoke_tokens,
            client_issue=ca.issue_client,
            client_revoke=ca.revoke_client,
        )

    async def _lifespan(self) -> AsyncIterator[None]:
        ca, server = self.issuer
        unsubscribe = self._table.watch(owners.JOIN, lambda _: self._on_table_change(ca))
        self._install_stored_list(ca)
        async with run_tasks(
            self._renewer.run,
            self._keys.run_save_loop,
            self._keys.run_leader_watch,
            self._removal_check.run,
            partial(self._import_ca, ca),
            self._keys.run_push_loop,
            server.run_admission_loop,
            partial(self._block_abandoned_ids, server),
        ):
            yield
            unsubscribe()

    async def _serve(self, client: socket.socket, queue: HandshakeQueue) -> None:
        """Handle one request at the join endpoint. Invalid requests get no response.

        Raises:
            OSError: The client disconnected or timed out.
        """
        host = unmap_ipv4(client.getpeername()[0])
        line = await read_request(client)
        await queue.wait_for_turn(host)
        response = await self._respond(line, host)
        if response:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                await asyncio.get_running_loop().sock_sendall(client, response)

    async def _respond(self, line: bytes, host: str) -> bytes:
        """Return the response to a request line, or empty bytes if it gets none."""
        request = decode_request(line)
        if request is None:
            return b""
        if request.fields.get("op") == PUSH_OP:
            is_accepted = self._keys.receive(request)
            return ACKNOWLEDGMENT if is_accepted else b""
        return await self.issuer.join_server.respond(line, request, host)

    def _on_table_change(self, ca: ManagedCa) -> None:
        self._driver.member_changes.notify()  # The join tokens may have changed.
        self._install_stored_list(ca)

    def _install_stored_list(self, ca: ManagedCa) -> None:
        state = ca.find()
        if state is None or state is self._installed:
            return
        self._installed = state
        self._keys.install(state.key_list)
        try:
            if state.key_list.rotation_count:
                ca.update_key_file()
        except (CertificateError, OSError) as error:
            _log.warning("saving cluster CA key failed", extra={"reason": str(error)})

    async def _block_abandoned_ids(self, server: JoinServer) -> None:
        watcher = Watcher(self._driver.member_changes, POLL_S)
        while True:
            self._transport.block_nodes(server.list_abandoned_ids())
            await watcher.wait()

    async def _import_ca(self, ca: ManagedCa) -> None:
        while ca.find_key_list() is None:
            try:
                await ca.import_ca()
            except (ReplicaError, RaftError) as error:
                _log.debug("cluster CA not replicated yet", extra={"reason": error.message})
            await asyncio.sleep(POLL_S)
