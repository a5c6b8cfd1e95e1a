"""Negotiation of the cluster's feature version.

Peers report their versions, and the leader records them in the log so that any member can check a
command. The cluster version rises only with the first command that needs it, so members can be
downgraded until then. It never decreases, and builds that do not support it are rejected.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.kvstore.replica.feature_versions import (
    FIRST_VERSION,
    BuildTooOld,
    MembersTooOld,
    get_required_version,
)
from neuro.kvstore.replica.interfaces import CONTROL_MARK, ReplicaError
from neuro.kvstore.replica.system_state import SystemState, encode_version, encode_versions
from neuro.raft import Busy, Role

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.kvstore.driver.driver_callbacks import MemberHost
    from neuro.raft import NodeId

_CONTROL_MARK = bytes([CONTROL_MARK])


class ClusterVersion:
    """Tracks the feature versions of peers and gates commands on them, for one member."""

    def __init__(self, driver: MemberHost) -> None:
        self._driver = driver
        self._reported: dict[NodeId, int] = {}

    def admit(self, payload: bytes) -> None:
        """Check that a command may be proposed at the cluster's feature version.

        Raises:
            ReplicaError: The payload starts with the byte reserved for control entries.
            MembersTooOld: Some members do not support the command.
            Busy: All members support it, but the cluster version is still being raised.
        """
        if payload[:1] == _CONTROL_MARK:
            raise ReplicaError(
                "invalid command: it starts with the byte reserved for control entries"
            )
        needed = get_required_version(payload)
        driver, control = self._driver, self._driver.applier.control
        if needed <= control.version:
            return
        members = driver.node.configuration.members()
        known = control.versions
        old = tuple([node for node in members if known.get(node, FIRST_VERSION) < needed])
        if old:
            names = ", ".join(map(str, old))
            text = (
                f"node {names} does not support this operation, or has not reported its version "
                "yet: upgrade it first"
            )
            raise MembersTooOld(text, nodes=old)
        driver.propose_control(encode_version(needed))
        text = f"the cluster is switching to version {needed}; try again shortly"
        raise Busy(text, bound="version", limit=control.version)

    def can_apply(self, payloads: Iterable[bytes]) -> bool:
        """Whether this build can apply the forwarded payloads.

        A committed entry that raises the cluster version too far would stop every member, again at
        each restart. A correct member proposes only a version that all members support.
        """
        try:
            for payload in payloads:
                if payload[:1] == _CONTROL_MARK:
                    SystemState(self._driver.settings.version).apply(payload)
        except BuildTooOld:
            return False
        return True

    def record_peer_version(self, peer: NodeId, version: int) -> None:
        """Record the feature version that a peer reports.

        Raises:
            BuildTooOld: The version is lower than the cluster's.
        """
        needed = self._driver.applier.control.version
        if version < needed:
            raise BuildTooOld(
                f"node {peer} runs a build that supports version {version}, but the cluster uses "
                f"version {needed}: upgrade that node"
            )
        self._reported[peer] = version

    def publish(self) -> None:
        """If this member leads, propose the members' versions when they have changed."""
        driver, known = self._driver, self._driver.applier.control.versions
        own = driver.settings.version
        if driver.node.role is not Role.LEADER or own == FIRST_VERSION:
            return
        reported = {**known, **self._reported, driver.node.id: own}
        members = sorted(driver.node.configuration.members())
        current = {node: reported[node] for node in members if node in reported}
        if current != known:
            driver.propose_control(encode_versions(current))
