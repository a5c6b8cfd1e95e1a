"""Cluster operations of the admin API: leadership transfer, join tokens, removal and draining.

Requests are forwarded to the leader, where `neuro.kvstore.driver.membership_changes` checks them.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, cast

from neuro.cluster.coordination.upload_moves import UploadsMoving, cancel_move, move_uploads
from neuro.cluster.metadata.member_reports import MemberRecord
from neuro.errors import ClusterChangeRejected, NeuroCacheError
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from neuro.cluster.lifecycle.etcd_control_plane import EtcdControlPlane
    from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane
    from neuro.telemetry.schemas.members import Leader, MemberList, NewJoinToken, NodeList

    Control = RaftControlPlane | EtcdControlPlane

TIMEOUT_MS: Final = scale_deadline(10_000)
"""Timeout of one operation, including failover to other members."""
_log = logging.getLogger("neuro.server")


class MembershipAdmin:
    """Runs an operator's membership commands. `control` is the control plane, if any."""

    def __init__(self, control: Control | None) -> None:
        self._control = control
        self.is_drained = False
        """Whether the node is out of rotation. It still serves requests, but `/readyz` fails."""

    async def transfer(self, node: int, *, by: str) -> Leader:
        """Transfer Raft leadership to `node`, logging `by` as the requester.

        Raises:
            ClusterChangeRejected: The transfer failed, or its outcome is unknown.
        """
        reply = await self._change(by, "transfer", target=node)
        return {"leader": reply["leader"]}

    async def remove(self, node: int, *, by: str) -> MemberList:
        """Remove a member permanently, logging `by` as the requester. Its ID is never reused.

        Raises:
            ClusterChangeRejected: The removal failed, or its outcome is unknown.
        """
        reply = await self._change(by, "member_change", changes=[{"kind": "remove", "node": node}])
        return {"members": reply["members"]}

    async def create_join_token(self, *, by: str) -> NewJoinToken:
        """Register a token that admits one node, and return it with its Unix expiry time.

        Raises:
            ClusterChangeRejected: The cluster has no managed CA, or no quorum.
        """
        from neuro.cluster.join import join_token  # noqa: PLC0415 (imports cryptography)

        secret = join_token.generate_secret()
        reply = await self._call("join_token_create", token_id=join_token.derive_token_id(secret))
        token = join_token.JoinToken.from_registration(secret, reply)
        _log.warning("join token created", extra={"by": by})
        return {"token": token.to_text(), "expires_at": token.expires_at_s}

    async def forget(self, node: int, *, by: str) -> NodeList:
        """Stop counting a node that is down as a member and as a holder, until it returns.

        Raises:
            ClusterChangeRejected: The node is running or is a Raft voter, or the write failed.
        """
        control = self._control
        if control is None:
            text = "this node has no cluster: send the request to another member"
            raise ClusterChangeRejected(text, reason="no_store")
        plane = control.plane
        if node not in plane.cache_nodes and node not in plane.objects.left_nodes:
            raise ClusterChangeRejected(f"node {node} is not a member", reason="change_invalid")
        if control.status is not None and control.status.list_roles().get(node) != "learner":
            text = f"node {node} is a voter: remove it with `neurocache ctl members remove {node}`"
            raise ClusterChangeRejected(text, reason="change_invalid")
        if node in plane.list_leases():
            text = f"node {node} is running: stop it first, and wait until it is reported as down"
            raise ClusterChangeRejected(text, reason="change_invalid")
        try:
            await plane.write_record(node, MemberRecord(is_forgotten=True))
        except NeuroCacheError as error:
            raise ClusterChangeRejected(
                error.message, reason=error.code, is_certain=False
            ) from error
        _log.warning("cluster membership changed", extra={"by": by, "op": "forget", "member": node})
        return {"nodes": sorted(plane.cache_nodes)}

    async def drain(self, *, is_drained: bool, by: str) -> None:
        """Drain this node by failing `/readyz` and giving up leadership, or end the drain."""
        was_drained = self.is_drained
        self.is_drained = is_drained
        if is_drained and not was_drained:
            _log.warning("node drained", extra={"by": by})
        elif not is_drained:
            _log.warning("node back in rotation", extra={"by": by})
        control = self._find_member()
        if is_drained and control is not None:
            await control.resign()
        if not is_drained and self._control is not None:
            await cancel_move(self._control.plane, self._control.plane.objects.node)

    async def move_uploads(self) -> None:
        """Have other nodes replace this node's copies of uploads, until the drain ends.

        Raises:
            ClusterChangeRejected: That has failed, or is still in progress (`uploads_moving`).
        """
        if self._control is None or len(self._control.plane.objects.cache_nodes) == 1:
            text = "cannot move the uploads: this node has no peers"
            raise ClusterChangeRejected(text, reason="change_invalid")
        plane = self._control.plane
        try:
            await move_uploads(plane, plane.objects.node)
        except NeuroCacheError as error:
            is_moving = isinstance(error, UploadsMoving)
            raise ClusterChangeRejected(
                error.message, reason=error.code, is_certain=is_moving
            ) from error

    def _find_member(self) -> RaftControlPlane | None:
        """Return the Raft control plane, or None if there is none or the cluster uses etcd."""
        control = self._control
        return cast("RaftControlPlane", control) if hasattr(control, "open_client") else None

    async def _change(self, by: str, op: str, **arguments: Any) -> dict[str, Any]:
        response = await self._call(op, **arguments)
        _log.warning("cluster membership changed", extra={"by": by, "op": op, **arguments})
        return response

    async def _call(self, op: str, **arguments: Any) -> dict[str, Any]:
        control = self._find_member()
        if control is None:
            raise ClusterChangeRejected(
                "this node is not a member of a Raft cluster", reason="no_store"
            )
        try:
            async with control.open_client(TIMEOUT_MS) as client:
                response = await client.call(op, **arguments)
        except ClientError as error:
            reason = error.remote_code or error.code
            is_certain = error.is_certain
            raise ClusterChangeRejected(
                error.message, reason=reason, is_certain=is_certain
            ) from error
        return {name: item for name, item in response.items() if name not in ("id", "ok")}
