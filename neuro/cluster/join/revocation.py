"""What a cluster does when a member is removed: rejects it, and replaces the secrets that it can.

With an operator's own CA, the removed IDs in the Raft configuration are the deny list. With the
managed CA, the member's key is also dropped from the key list, and the CA is rotated. Session
ticket keys are replaced in both cases. Only the operator can replace the secrets of the sites, so
`SecretRotation.list_secrets` names them.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.join.managed_ca import list_clients
from neuro.cluster.metadata import owners
from neuro.config.revision import Revision, find_referenced_files
from neuro.errors import ConfigError, NeuroCacheError
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.server.handlers import parse_flag
from neuro.raft import NotLeader
from neuro.util.tasks import Watcher

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.cluster.join.join_service import Issuer
    from neuro.cluster.pki.key_list import KeyList
    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.server.extensions import Message

POLL_S: Final = 0.5
_log = logging.getLogger("neuro.cluster")


def is_accepted_node(driver: Driver[Any], node: int, *, is_managed: bool) -> bool:
    """Whether the client and content ports accept the certificate of `node`.

    Removed members are rejected and, with `is_managed`, so are hosts that are not members yet. On
    the Raft port, the Raft core ignores removed members and notifies them of their removal.
    """
    configuration = driver.node.configuration
    if node == driver.node.id or node in configuration.members():
        return True
    return not is_managed and node not in configuration.removed


async def disconnect_removed_members(driver: Driver[Any], trust: TrustStore) -> None:
    """Close the connections of removed members. A removal may take two configurations."""
    watcher = Watcher(driver.member_changes, POLL_S)
    configuration = driver.node.configuration
    while True:
        await watcher.wait()
        if driver.node.configuration != configuration:
            configuration = driver.node.configuration
            trust.recheck_connections()


class SecretRotation:
    """Rotates the CA and the ticket keys on the leader, after each removal and on demand.

    It compares the log with the membership, so a new leader completes an interrupted rotation.
    """

    def __init__(self, driver: Driver[Any], table: ClusterTable, issuer: Issuer | None) -> None:
        """`issuer` is None with an operator's own CA."""
        self._driver = driver
        self._table = table
        self._issuer = issuer
        self._lock = asyncio.Lock()
        self._logged_unprepared: list[int] = []

    async def run(self) -> None:
        """Rotate whenever it is due, until canceled."""
        watcher = Watcher(self._driver.member_changes, POLL_S)
        is_busy = False
        while True:
            await watcher.wait(is_busy=is_busy or self._driver.node.is_change_pending)
            is_due = self._is_ca_rotation_due()
            is_leader = self._driver.node.leader == self._driver.node.id
            is_busy = is_leader and (is_due or self._make_generation() != self._read_generation())
            if is_busy:
                with contextlib.suppress(NeuroCacheError):  # The next poll or leader retries.
                    await self._rotate(is_requested=False)

    async def rotate(self, message: Message, _timeout_ms: int) -> Message:
        """Handle the `rotate` operation. With `if_due`, only complete the work for a removal.

        Returns:
            Whether the cluster has a managed CA (`managed_ca`), and the members that its rotation
            is waiting for (`waiting_for`).
        """
        unprepared = await self._rotate(is_requested=not parse_flag(message, "if_due"))
        return {"managed_ca": self._issuer is not None, "waiting_for": unprepared}

    async def list_secrets(self, _message: Message, _timeout_ms: int) -> Message:
        """Handle the `secret_names` operation: name the secrets that every member holds."""
        await self._driver.read_barrier()
        table = self._table
        key_list = self._find_key_list()
        certificates = {name.rpartition("/")[2] for name in table.items("certificate/")}
        return {
            "certificates": sorted(certificates),
            "acme_account": bool(table.items("account/")),
            "files": await asyncio.to_thread(_list_secret_files, table.items("config/part/")),
            "clients": list_clients(key_list) if key_list else [],
        }

    async def _rotate(self, *, is_requested: bool) -> list[int]:
        """Do what is due or requested, and return the members that block a due CA rotation."""
        node = self._driver.node
        async with self._lock:
            await self._driver.read_barrier()
            if node.leader != node.id:
                raise NotLeader("this member is not the leader", leader=node.leader)
            if node.is_change_pending:
                text = "a membership change is in progress; try again shortly"
                raise ClientError(text, remote_code="change_pending")
            removed = node.configuration.removed
            unprepared: list[int] = []
            if self._issuer is not None and (is_requested or self._is_ca_rotation_due()):
                unprepared = await self._rotate_ca(self._issuer, removed)
            if unprepared and is_requested:
                raise ClientError(
                    f"cannot rotate the CA yet: node {', '.join(map(str, unprepared))} has not "
                    "registered its key; start it with `cluster.managed_ca`",
                    remote_code="members_unregistered",
                )
            generation = self._make_generation(is_requested=is_requested)
            if generation != self._read_generation():
                await self._table.put(owners.GENERATION.prefix, json.dumps(generation).encode())
            return unprepared

    async def _rotate_ca(self, issuer: Issuer, removed: tuple[int, ...]) -> list[int]:
        await issuer.ca.import_ca()
        await issuer.join_server.update_keys()
        unprepared = issuer.ca.list_unprepared_members()
        if not unprepared:
            # A removed member may have created them, and they pin the CA that it holds.
            await issuer.join_server.revoke_unredeemed_tokens()
            await issuer.ca.rotate(removed)
        elif unprepared != self._logged_unprepared:
            fields = {"members": unprepared, "fix": "upgrade and start these members"}
            _log.warning("cluster CA rotation postponed", extra=fields)
        self._logged_unprepared = unprepared
        return unprepared

    def _read_generation(self) -> list[int]:
        """Return how many removals, CA rotations and requests the ticket keys have followed."""
        return list(json.loads(self._table.find(owners.GENERATION.prefix)[1] or "[0, 0, 0]"))

    def _make_generation(self, *, is_requested: bool = False) -> list[int]:
        key_list = self._find_key_list()
        removal_count = len(self._driver.node.configuration.removed)
        rotation_count = key_list.rotation_count if key_list else 0
        request_count = self._read_generation()[2]
        if is_requested:
            request_count += 1
        return [removal_count, rotation_count, request_count]

    def _is_ca_rotation_due(self) -> bool:
        return self._issuer is not None and self._issuer.ca.is_rotation_due()

    def _find_key_list(self) -> KeyList | None:
        return self._issuer.ca.find_key_list() if self._issuer is not None else None


def _list_secret_files(parts: Mapping[str, bytes]) -> list[str]:
    """Return the secret files of all stored revisions, from their `config/part/N/I` entries."""
    revisions: dict[str, list[bytes]] = {}
    for name, part in sorted(parts.items()):
        revisions.setdefault(name.rpartition("/")[0], []).append(part)
    files: set[str] = set()
    for pieces in revisions.values():
        with contextlib.suppress(ConfigError):  # The revision is still being written.
            found = find_referenced_files(Revision.from_bytes(b"".join(pieces)).text)
            files |= {name for name, is_secret in found.items() if is_secret}
    return sorted(files)
