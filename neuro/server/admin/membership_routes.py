"""Admin endpoints for members: join tokens, leadership transfer, removal, draining and latency."""

from collections.abc import Iterator
from contextlib import contextmanager

from pydantic import Field

from neuro.edge.api.routing import Access, Actor, ApiError, Json, RequestModel, Router
from neuro.edge.peers.round_trips import measure_round_trips
from neuro.errors import ClusterChangeRejected
from neuro.server.admin.dependencies import Services
from neuro.telemetry.schemas.members import Leader, MemberList, NewJoinToken, NodeList, RoundTrips
from neuro.telemetry.schemas.stats import Readiness
from neuro.util.node_ids import NODE_ID_MAX

_ERRORS = {
    409: "The cluster rejected the change",
    503: "There is no leader, or the outcome of the change is unknown",
}
_UNKNOWN_OUTCOME_REASONS = ("not_leader", "cluster_unreachable", "request_timeout")


router = Router("members_invalid")


class MemberRequest(RequestModel):
    """The member to act on."""

    node: int = Field(ge=1, le=NODE_ID_MAX)


class DrainRequest(RequestModel):
    """Whether to take this node out of rotation."""

    drained: bool = Field(description="True to drain the node, false to put it back into rotation")
    move_uploads: bool = Field(
        default=False, description="Whether other nodes take over the uploads of a drained node"
    )


@router.route("POST", "/api/v1/members/transfer", Access.OPERATE, errors=_ERRORS)
async def transfer(body: MemberRequest, services: Services, by: Actor) -> Json[Leader]:
    """Transfer Raft leadership to another member, like `neurocache ctl members transfer`."""
    with _convert_rejection():
        return Json(await services.cluster.membership.transfer(body.node, by=by))


@router.route("POST", "/api/v1/members/remove", Access.OPERATE, errors=_ERRORS)
async def remove(body: MemberRequest, services: Services, by: Actor) -> Json[MemberList]:
    """Remove a member permanently, like `neurocache ctl members remove`. IDs are not reused.

    Repeat the request while it fails with 409 `uploads_moving`.
    """
    with _convert_rejection():
        return Json(await services.cluster.membership.remove(body.node, by=by))


@router.route("POST", "/api/v1/members/forget", Access.OPERATE, errors=_ERRORS)
async def forget(body: MemberRequest, services: Services, by: Actor) -> Json[NodeList]:
    """Stop counting a Raft learner or a node on etcd that is down as a member, like
    `neurocache ctl members forget`.
    """
    with _convert_rejection():
        return Json(await services.cluster.membership.forget(body.node, by=by))


@router.route("POST", "/api/v1/drain", Access.OPERATE, errors=_ERRORS)
async def drain(body: DrainRequest, services: Services, by: Actor) -> Json[Readiness]:
    """Take this node out of rotation or put it back, like `neurocache ctl drain`.

    A drained node reports `drained` in `/readyz`, transfers leadership and keeps serving requests.
    With `move_uploads`, repeat the request while it fails with 409 `uploads_moving`.
    """
    services.handover_changes.report_drain(is_drained=body.drained)
    await services.cluster.membership.drain(is_drained=body.drained, by=by)
    if body.drained and body.move_uploads:
        with _convert_rejection():
            await services.cluster.membership.move_uploads()
    reasons = services.readiness.get_unready_reasons()
    return Json({"ready": not reasons, "reasons": reasons})


@router.route("POST", "/api/v1/members/join-token", Access.OPERATE, errors=_ERRORS)
async def create_join_token(services: Services, by: Actor) -> Json[NewJoinToken]:
    """Create a token that admits one node within one hour. Treat it like a password."""
    with _convert_rejection():
        return Json(await services.cluster.membership.create_join_token(by=by))


@router.route("GET", "/api/v1/members/round-trips", Access.READ)
async def get_round_trips(services: Services) -> Json[RoundTrips]:
    """Measure the round-trip time to each other running member that shares its cache, with one TCP
    handshake.
    """
    control = services.cluster.control
    leases = {} if control is None else control.plane.list_leases()
    addresses = {
        node: lease.address
        for node, lease in sorted(leases.items())
        if lease.address and node != services.identity.id
    }
    found = await measure_round_trips(addresses)
    return Json({"members": [{"node": node, "rtt_s": rtt_s} for node, rtt_s in found.items()]})


@contextmanager
def _convert_rejection() -> Iterator[None]:
    try:
        yield
    except ClusterChangeRejected as error:
        is_outcome_unknown = not error.is_certain or error.reason in _UNKNOWN_OUTCOME_REASONS
        raise ApiError(503 if is_outcome_unknown else 409, error.message, error.reason) from error
