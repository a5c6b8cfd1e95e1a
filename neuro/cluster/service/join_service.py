"""Background tasks of a node with `cluster.managed_ca`: joins, renewals and access control.

Only certificates of current members are accepted on the client and content ports. A witness does
not hold the CA key and only renews its own certificate. The protocol is in `neuro.cluster.join`.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from neuro.cluster.join.cert_renewer import keep_certificate
from neuro.cluster.join.join_protocol import MARK
from neuro.cluster.join.join_server import LOOK_S, Doorkeeper
from neuro.cluster.replica import ReplicaError
from neuro.raft import RaftError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from neuro.cluster.api.server import ClientApi
    from neuro.cluster.control_plane.secret_store import GroupSecrets
    from neuro.cluster.member.driver import Driver
    from neuro.cluster.pki.ca import TlsFiles
    from neuro.cluster.pki.trust_store import Trust
    from neuro.cluster.transport import MemberTransport
    from neuro.config.sections.cluster import ClusterConfig

_log = logging.getLogger("neuro.server")


class Enrolment:
    """Runs a member's join server and certificate renewal from construction until `close`."""

    def __init__(
        self, files: TlsFiles, trust: Trust, driver: Driver[Any], transport: MemberTransport
    ) -> None:
        self._transport = transport
        self._files = files
        self._trust = trust
        self._driver = driver
        trust.is_member = self._is_member
        self._tasks = [
            keep_running(partial(keep_certificate, files, driver), "member certificate renewal"),
            keep_running(self._shut_out, "disconnect removed members"),
        ]

    def keep_door(self, api: ClientApi, secrets: GroupSecrets, config: ClusterConfig) -> None:
        """Start serving join requests and join token operations on the client API's port."""
        options = {"cluster.name": config.name, "cluster.transport": config.transport}
        keeper = Doorkeeper(self._driver, secrets, self._trust, self._files.ca.parent, options)
        api.requests.calls.update(invite=keeper.invite, uninvite=keeper.uninvite)
        api.side_doors[MARK] = keeper.answer
        self._tasks += [
            keep_running(partial(self._bring_authority, keeper), "replicate cluster CA"),
            keep_running(keeper.admit_machines, "admit joining nodes"),
            keep_running(partial(self._shut_void_out, keeper), "disconnect revoked joiners"),
        ]

    async def close(self) -> None:
        """Cancel the background tasks and wait for them to end."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _is_member(self, node: int) -> bool:
        return node == self._driver.node.id or node in self._driver.node.configuration.members()

    async def _shut_out(self) -> None:
        """Close the connections of removed members. A removal may take two configurations."""
        group = self._driver.node.configuration
        while True:
            await asyncio.sleep(LOOK_S)
            before, group = group, self._driver.node.configuration
            if group != before:
                self._trust.judge_again()

    async def _shut_void_out(self, keeper: Doorkeeper) -> None:
        while True:
            self._transport.shut_out(keeper.list_void())
            await asyncio.sleep(LOOK_S)

    async def _bring_authority(self, keeper: Doorkeeper) -> None:
        while True:
            try:
                return await keeper.bring_authority()
            except (ReplicaError, RaftError) as error:
                _log.debug("cluster CA not replicated yet", extra={"reason": error.message})
                await asyncio.sleep(LOOK_S)
