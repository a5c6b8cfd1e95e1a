"""Background tasks of a node with `cluster.managed_ca`: joins, renewals and access control.

Only certificates of current members are accepted on the client and content ports. A witness does
not hold the CA key and only renews its own certificate. The protocol is in `neuro.cluster.join`.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from neuro.cluster.join.cert_renewer import run_renewal_loop
from neuro.cluster.join.join_protocol import MARK
from neuro.cluster.join.join_server import POLL_S, JoinServer
from neuro.cluster.replica_interfaces import ReplicaError
from neuro.raft import RaftError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from neuro.cluster.api.server import ClientApi
    from neuro.cluster.control_plane.secret_store import ClusterSecrets
    from neuro.cluster.member.raft_driver import Driver
    from neuro.cluster.pki.ca import TlsFiles
    from neuro.cluster.pki.revocation_and_rotation import TrustStore
    from neuro.cluster.transport import MemberTransport
    from neuro.config.sections.cluster import ClusterConfig

_log = logging.getLogger("neuro.server")


class JoinService:
    """Runs a member's join server and certificate renewal from construction until `close`."""

    def __init__(
        self, files: TlsFiles, trust: TrustStore, driver: Driver[Any], transport: MemberTransport
    ) -> None:
        self._transport = transport
        self._files = files
        self._trust = trust
        self._driver = driver
        trust.is_member = self._is_member
        self._tasks = [
            keep_running(partial(run_renewal_loop, files, driver), "member certificate renewal"),
            keep_running(self._disconnect_removed, "disconnect removed members"),
        ]

    def start_join_server(
        self, api: ClientApi, secrets: ClusterSecrets, config: ClusterConfig
    ) -> None:
        """Start serving join requests and join token operations on the client API's port."""
        options = {"cluster.name": config.name, "cluster.transport": config.transport}
        server = JoinServer(self._driver, secrets, self._trust, self._files.ca.parent, options)
        api.requests.calls.update(invite=server.create_token, uninvite=server.revoke_tokens)
        api.side_protocols[MARK] = server.serve
        self._tasks += [
            keep_running(partial(self._import_ca, server), "replicate cluster CA"),
            keep_running(server.run_admission_loop, "admit joining nodes"),
            keep_running(partial(self._block_abandoned_ids, server), "disconnect revoked joiners"),
        ]

    async def close(self) -> None:
        """Cancel the background tasks and wait for them to end."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _is_member(self, node: int) -> bool:
        return node == self._driver.node.id or node in self._driver.node.configuration.members()

    async def _disconnect_removed(self) -> None:
        """Close the connections of removed members. A removal may take two configurations."""
        configuration = self._driver.node.configuration
        while True:
            await asyncio.sleep(POLL_S)
            before, configuration = configuration, self._driver.node.configuration
            if configuration != before:
                self._trust.recheck_connections()

    async def _block_abandoned_ids(self, server: JoinServer) -> None:
        while True:
            self._transport.block_nodes(server.list_abandoned_ids())
            await asyncio.sleep(POLL_S)

    async def _import_ca(self, server: JoinServer) -> None:
        while True:
            try:
                return await server.import_ca()
            except (ReplicaError, RaftError) as error:
                _log.debug("cluster CA not replicated yet", extra={"reason": error.message})
                await asyncio.sleep(POLL_S)
