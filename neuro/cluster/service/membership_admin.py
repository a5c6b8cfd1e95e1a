"""What an operator changes of the group through a node: who leads, who belongs to it.

Owns the way to the leader, which alone can do it, and whether the node is in rotation. Never
decides whether a change is safe: the group does (neuro.cluster.member.membership_changes).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, cast

from neuro.cluster.protocol.errors import ClientError
from neuro.errors import GroupRefused

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.service.etcd_control_plane import EtcdControl
    from neuro.cluster.service.raft_control_plane import ControlPlane

    Control = ControlPlane | EtcdControl

TIMEOUT_MS: Final = 10_000
"""For a change; a member that is asked in vain is passed over within it."""
_log = logging.getLogger("neuro.server")


class GroupHand:
    """One node's; `find_control` gives its member of the store, once and where there is one."""

    def __init__(self, find_control: Callable[[], Control | None]) -> None:
        self._find_control = find_control
        self.is_drained = False
        """Taken out of rotation: it serves whoever still comes, and `/readyz` asks for nobody."""

    async def transfer(self, node: int, *, by: str) -> dict[str, Any]:
        """Another member leads.

        Raises:
            GroupRefused: it does not, or that is not known.
        """
        return await self._ask(by, "transfer", target=node)

    async def remove(self, node: int, *, by: str) -> dict[str, Any]:
        """A member leaves for good: its id is never used again.

        Raises:
            GroupRefused: it was not removed, or that is not known.
        """
        return await self._ask(by, "member_change", changes=[{"kind": "remove", "node": node}])

    async def drain(self, *, is_drained: bool, by: str) -> None:
        """`/readyz` tells balancers to send nobody, and leadership is given away; or it is over."""
        self.is_drained = is_drained
        if is_drained:
            _log.warning("node drained", extra={"by": by})
        else:
            _log.warning("node back in rotation", extra={"by": by})
        control = self._find_member()
        if is_drained and control is not None:
            await control.resign()

    def _find_member(self) -> ControlPlane | None:
        """None where there is no store, or only etcd's."""
        control = self._find_control()
        return cast("ControlPlane", control) if hasattr(control, "open_client") else None

    async def _ask(self, by: str, op: str, **arguments: Any) -> dict[str, Any]:
        control = self._find_member()
        if control is None:
            raise GroupRefused("this node is not a member of a Raft cluster", reason="no_store")
        try:
            async with control.open_client(TIMEOUT_MS) as client:
                answer = await client.call(op, **arguments)
        except ClientError as error:
            reason, is_certain = error.remote_code or error.code, error.is_certain
            raise GroupRefused(error.message, reason=reason, is_certain=is_certain) from error
        _log.warning("cluster membership changed", extra={"by": by, "op": op, **arguments})
        return {name: item for name, item in answer.items() if name not in ("id", "ok")}
