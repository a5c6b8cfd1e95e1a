"""One member's part in the version of its group: what it hears, tells and lets pass.

Owns which version each peer has last said to know. The leader writes into the log what all of them
know, so that any member can judge a command. The group's version itself rises with the first
command that needs it, and not before: until then every member may go back to the build it had. It
never falls, and whoever does not know it is refused.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.cluster.feature_versions import FIRST_VERSION, BuildTooOld, MembersTooOld, find_needed
from neuro.cluster.replica import CONTROL_MARK, ReplicaError
from neuro.cluster.system_state import Control, encode_version, encode_versions
from neuro.raft import Busy, Role

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.cluster.member.host import MemberHost
    from neuro.raft import NodeId

_CONTROL_MARK = bytes([CONTROL_MARK])


class GroupVersion:
    """Belongs to the member's event loop."""

    def __init__(self, driver: MemberHost) -> None:
        self._driver = driver
        self._heard: dict[NodeId, int] = {}

    def admit(self, payload: bytes) -> None:
        """Lets a command pass that every member knows.

        Raises:
            ReplicaError: it is none: it begins like the driver's own entries.
            MembersTooOld: some do not.
            Busy: all do, and the group is about to be told that it is used from now on.
        """
        if payload[:1] == _CONTROL_MARK:
            raise ReplicaError(
                "invalid command: it starts with the byte reserved for control entries"
            )
        needed = find_needed(payload)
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
                    Control(self._driver.settings.version).apply(payload)
        except BuildTooOld:
            return False
        return True

    def hear(self, peer: NodeId, version: int) -> None:
        """A peer says what it knows.

        Raises:
            BuildTooOld: less than the group uses.
        """
        needed = self._driver.applier.control.version
        if version < needed:
            raise BuildTooOld(
                f"node {peer} runs a build that supports version {version}, but the cluster uses "
                f"version {needed}: upgrade that node"
            )
        self._heard[peer] = version

    def tell(self) -> None:
        """Has a leader write down what members know, where that has changed."""
        driver, known = self._driver, self._driver.applier.control.versions
        own = driver.settings.version
        if driver.node.role is not Role.LEADER or own == FIRST_VERSION:
            return
        heard = {**known, **self._heard, driver.node.id: own}
        members = sorted(driver.node.configuration.members())
        told = {node: heard[node] for node in members if node in heard}
        if told != known:
            driver.propose_control(encode_versions(told))
