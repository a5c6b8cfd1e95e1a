"""Protection against split brain after a node has lost its Raft directory.

`MembershipRecorder` keeps the membership record up to date while the node runs. At startup,
`find_peers_to_rejoin` uses the record to choose between bootstrapping and rejoining.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.log.membership_record import FILE_NAME, MembershipRecord, load_membership_record
from neuro.errors import StartError
from neuro.tasks import finish_in_thread

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.cluster.member.raft_driver import Driver
    from neuro.config import Config
    from neuro.raft import Configuration, LogIndex, NodeId, Term

RETRY_S: Final = 10.0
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
            f"cannot read `{data_dir / FILE_NAME}`, and the node has no Raft log: {error}",
            hint="start with `--join --peers ...`, or delete the file if there is no other member",
        ) from error
    if record is None or (record.cluster_id, record.node) != (config.cluster.name, config.node.id):
        # `neurocache up` writes a record before the first start, so this is a later start.
        is_made_by_up = config.cluster.managed_ca and config.cluster.initial_config is not None
        return {} if is_made_by_up else None
    return None if record.allows_bootstrap(initial) else record.peers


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
        driver, self._recorded = self._driver, configuration
        identity = driver.storage.identity
        others = (node for node in configuration.members() if node != identity.node)
        peers = {node: driver.address_of(node) for node in others}
        record = MembershipRecord(identity.cluster_id, identity.node, configuration.group, peers)
        try:
            await finish_in_thread(partial(record.save, self._data_dir))
        except OSError as error:
            _log.warning("membership record write failed", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_S)
            self._is_outdated.set()
