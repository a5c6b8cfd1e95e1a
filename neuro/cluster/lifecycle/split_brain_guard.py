"""Protection against split brain after a node has lost its Raft directory, or was cloned.

`MembershipRecorder` keeps the membership record up to date while the node runs. At startup,
`find_peers_to_rejoin` uses the record to choose between bootstrapping and rejoining.

A clone has the ID and the key of its original, so peers cannot tell them apart, and would prefer
the one that started last. The member is the process at the address in the log. `reject_clone` and
`stop_if_cloned` connect to that address to find out whether it is another process.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.lifecycle.membership_record import (
    MembershipRecord,
    load_membership_record,
)
from neuro.cluster.pki.key_list import get_key_list_path
from neuro.cluster.pki.peer_tls_contexts import find_tls_files
from neuro.config.data_files import MEMBERS
from neuro.errors import StartError
from neuro.kvstore.replica.interfaces import split_member_address
from neuro.util import file_status
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.config import Config
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.transport import MemberTransport
    from neuro.raft import Configuration, LogIndex, NodeId, Term

RETRY_S: Final = 10.0
CLONE_CHECK_S: Final = 3.0
_log = logging.getLogger("neuro.server")


def find_peers_to_rejoin(config: Config, initial: Configuration) -> dict[NodeId, str] | None:
    """Decide whether a node without a Raft log must rejoin its cluster.

    Returns:
        The addresses of its former peers, or None if the node may bootstrap with `initial`.
        If no address is known, the result is empty and the node waits for the leader to connect.

    Raises:
        StartError: The membership record is unreadable.
    """
    data_dir = config.node.data_dir
    try:
        record = load_membership_record(data_dir)
    except (OSError, ValueError) as error:
        raise StartError(
            f"cannot read `{MEMBERS.locate(data_dir)}`, and the node has no Raft log: {error}",
            hint="start with `--join --peers ...`, or delete the file if there is no other member",
        ) from error
    if record is None or (record.cluster_id, record.node) != (config.cluster.name, config.node.id):
        # `neurocache up` writes a record before the first start, so this is a later start.
        cluster = config.cluster
        tls = find_tls_files(config)
        has_key_list = tls is not None and file_status.exists(get_key_list_path(tls))
        return {} if cluster.managed_ca and has_key_list else None
    return None if record.allows_bootstrap(initial) else record.peers


async def reject_clone(driver: Driver[Any], transport: MemberTransport) -> None:
    """Raise `StartError` if this node is a clone of a running member. Peers hear nothing of it."""
    transport.is_muted = True
    await _check_original(driver, transport)
    transport.is_muted = False


async def stop_if_cloned(driver: Driver[Any], transport: MemberTransport) -> None:
    """End this member if its original starts later. A clone never has a leader."""
    while not driver.is_over:
        await asyncio.sleep(CLONE_CHECK_S)
        try:
            if not driver.node.leader:
                await _check_original(driver, transport)
        except StartError as error:
            driver.fail(error)
            await transport.isolate()


async def _check_original(driver: Driver[Any], transport: MemberTransport) -> None:
    node = driver.node
    address = split_member_address(driver.address_of(node.id))[0]
    if len(node.configuration.members()) < 2 or address in ("", str(transport.address)):
        return
    if await transport.is_duplicate(address):
        raise StartError(
            f"node {node.id} is already running at `{address}`, so this node is a clone of it",
            hint="delete this host's configuration and data directory, and add it as a new node",
        )


class MembershipRecorder:
    """A `ReplicaListener` that rewrites the membership record when the membership changes."""

    def __init__(self, driver: Driver[Any], data_dir: Path) -> None:
        self._driver = driver
        self._data_dir = data_dir
        self._recorded: Configuration | None = None
        self._is_outdated = asyncio.Event()

    async def run(self) -> None:
        """Record the current membership, then every change, until canceled."""
        unsubscribe = self._driver.subscribe(self)
        self._check_change()
        try:
            while True:
                await self._is_outdated.wait()
                self._is_outdated.clear()
                await self._save(self._driver.node.configuration)
        finally:
            unsubscribe()

    def on_applied(self, _index: LogIndex) -> None:
        """Check for a membership change."""
        self._check_change()

    def on_restored(self, _index: LogIndex) -> None:
        """Check for a membership change."""
        self._check_change()

    def on_leadership(self, _term: Term, _leader: NodeId, _is_leader: bool) -> None:
        """Check for a membership change."""
        self._check_change()

    def _check_change(self) -> None:
        # A member that is catching up replays old configurations, in which it may be alone.
        vote_gate = self._driver.vote_gate
        is_caught_up = not vote_gate.is_voteless or vote_gate.is_decided
        if is_caught_up and self._driver.node.configuration is not self._recorded:
            self._is_outdated.set()

    async def _save(self, configuration: Configuration) -> None:
        driver = self._driver
        self._recorded = configuration
        identity = driver.storage.identity
        others = (node for node in configuration.members() if node != identity.node)
        peers = {node: driver.address_of(node) for node in others}
        record = MembershipRecord(
            identity.cluster_id, identity.node, configuration.bootstrap_id, peers
        )
        try:
            await finish_in_thread(partial(record.save, self._data_dir))
        except OSError as error:
            _log.warning("membership record write failed", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_S)
            self._is_outdated.set()
