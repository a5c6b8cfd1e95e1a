"""Builds a member's status, and logs each leader change, alarm and removal once.

A member with an empty log also probes its peers to learn whether its ID was removed.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from neuro.kvstore.replica.interfaces import AlarmKind, DiskStatus, ReplicaStatus, SnapshotInfo
from neuro.kvstore.replica.transport_interfaces import list_peers
from neuro.raft import NO_NODE, Role
from neuro.raft.messages import PreVote

if TYPE_CHECKING:
    from neuro.kvstore.driver.driver_callbacks import MemberHost
    from neuro.kvstore.log.snapshots import StoredSnapshot
    from neuro.kvstore.replica.interfaces import Alarm
    from neuro.raft import NodeId, Term

LEADERLESS_ROUND_COUNT: Final = 5
"""Polls without a leader before a warning. An election normally takes 1 to 3 s."""
VOTELESS_ROUND_COUNT: Final = 15
"""Polls before warning that a member still cannot vote."""
_MEANING: Final = {
    AlarmKind.NO_SPACE: "the member's disk is nearly full; puts are rejected while this applies "
    "to the leader or to most voters",
    AlarmKind.CORRUPT: "the member's state differs from that of most voters, or no majority "
    "agrees, so it rejects KV requests; if a restart does not help and all other members are "
    "healthy, stop it, move `DATA/raft` away and start it again",
}
_log = logging.getLogger("neuro.kvstore")


def describe_member(driver: MemberHost, free_bytes: int) -> ReplicaStatus:
    """Collect a member's Raft, storage and membership state into a `ReplicaStatus`."""
    node, identity, latest = driver.node, driver.storage.identity, driver.storage.snapshots.latest
    wal = driver.storage.wal.status()
    return ReplicaStatus(
        cluster_id=identity.cluster_id,
        node=node.id,
        incarnation=identity.incarnation,
        role=Role.FOLLOWER if driver.is_over else node.role,
        term=node.term,
        leader=driver.leader_hint(),
        commit_index=node.commit_index,
        applied_index=driver.applier.applied_index,
        first_index=node.first_index,
        last_index=node.last_index,
        snapshot=describe_snapshot(latest) if latest else None,
        configuration=driver.applier.control.resolve_addresses(node.configuration),
        alarms=driver.alarms(),
        state_hash=driver.applier.machine.state_hash.hex(),
        is_removed=node.is_removed,
        is_voteless=driver.vote_gate.is_voteless,
        disk=DiskStatus(
            free_bytes=free_bytes,
            wal_bytes=wal.size_bytes,
            segment_count=wal.segment_count,
            sync_count=wal.sync_count,
            sync_us_p50=wal.sync_us_p50,
            sync_us_p99=wal.sync_us_p99,
            sync_us_sum=wal.sync_us_sum,
            sync_us_counts=wal.sync_us_counts,
        ),
        peers=() if driver.is_over else node.peers(),
        version=driver.applier.control.version,
        versions=driver.applier.control.versions,
    )


def describe_snapshot(stored: StoredSnapshot) -> SnapshotInfo:
    """Summarize a stored snapshot for status output."""
    meta = stored.meta
    return SnapshotInfo(meta.index, meta.term, stored.size_bytes, stored.head.taken_ms)


def log_outdated_directory(member: NodeId) -> None:
    """Log that this member lacks entries that it has acknowledged."""
    _log.warning(
        "raft data is outdated",
        extra={
            "member": member,
            "effect": "the node is not ready and does not vote until it has caught up",
            "fix": "keep the other voters running; if you have not restored an older copy of the "
            "data directory, the disk has lost synced writes",
        },
    )


class StatusReporter:
    """Logs changes in a member's leader, alarms and voting status."""

    def __init__(self, driver: MemberHost) -> None:
        self._driver = driver
        self._logged_leader: tuple[Term, NodeId] = (0, NO_NODE)
        self._logged_alarms: set[Alarm] = set()
        self._logged_voters = driver.node.configuration.voters
        self._leaderless_rounds = 0
        self._voteless_rounds = 0
        self._is_removal_logged = False

    def poll(self) -> None:
        """Log whatever has changed since the last call."""
        node = self._driver.node
        self._log_alarms()
        self._log_voters()
        if node.is_removed:
            self._log_removal()
        elif self._driver.vote_gate.is_voteless:
            self._check_voteless()
        else:
            self._log_leader()

    def _log_leader(self) -> None:
        node = self._driver.node
        leader = (node.term, node.leader)
        if node.leader == NO_NODE:
            self._leaderless_rounds += 1
            if self._leaderless_rounds == LEADERLESS_ROUND_COUNT:
                self._logged_leader = (0, NO_NODE)
                _log.warning(
                    "no raft leader",
                    extra={
                        "voters": node.configuration.voters,
                        "effect": "writes fail, and only `--local` reads are served",
                        "fix": "make sure that a quorum of voters is running and connected",
                    },
                )
            return
        self._leaderless_rounds = 0
        if leader != self._logged_leader:
            self._logged_leader = leader
            _log.info("raft leader elected", extra={"leader": node.leader, "term": node.term})

    def _log_voters(self) -> None:
        node = self._driver.node
        before, self._logged_voters = self._logged_voters, node.configuration.voters
        if node.role is Role.LEADER and before != self._logged_voters:
            _log.info("raft voters changed", extra={"voters": self._logged_voters})

    def _log_alarms(self) -> None:
        alarms = self._driver.applier.control.alarms
        for alarm in sorted(alarms - self._logged_alarms):
            meaning, kind = _MEANING[alarm.kind], str(alarm.kind)
            _log.error(
                "alarm raised", extra={"member": alarm.node, "alarm": kind, "reason": meaning}
            )
        for alarm in sorted(self._logged_alarms - alarms):
            _log.info("alarm cleared", extra={"member": alarm.node, "alarm": str(alarm.kind)})
        self._logged_alarms = set(alarms)

    def _log_removal(self) -> None:
        if self._is_removal_logged:
            return
        self._is_removal_logged = True
        _log.error(
            "node removed from cluster",
            extra={
                "member": self._driver.node.id,
                "fix": "stop this node; its ID cannot be reused. To reuse the host, empty its "
                "data directory, add it under a new ID with `neurocache ctl members add` "
                "and start it with `--join`",
            },
        )

    def _check_voteless(self) -> None:
        driver, node = self._driver, self._driver.node
        peers = list_peers(node.configuration, driver.seeds, node.id)
        if not node.configuration.members():
            # A removed ID receives no messages, but peers report the removal in reply to a
            # pre-vote. An empty log cannot win that vote.
            driver.router.send([PreVote(node.id, peer, node.term + 1, 0, 0) for peer in peers])
        self._voteless_rounds += 1
        if self._voteless_rounds != VOTELESS_ROUND_COUNT:
            return
        if not node.configuration.members():
            _log.warning(
                "node not a cluster member yet",
                extra={
                    "member": node.id,
                    "peers": sorted(peers),
                    "fix": "no leader has contacted this node: add it with `neurocache ctl "
                    "members add`, and check that the members can reach it",
                },
            )
            return
        _log.warning(
            "node cannot vote yet",
            extra={
                "member": node.id,
                "missing": list(driver.vote_gate.unheard),
                "reason": "its data directory was empty or outdated, and it has neither reached "
                "all initial members nor caught up with a leader",
                "fix": "for a new cluster, start and connect all initial members; after a disk "
                "loss, the node catches up once the other voters form a quorum",
            },
        )
