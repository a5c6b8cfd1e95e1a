"""Admin endpoints for members: join tokens, leadership transfer, removal, draining and latency."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Literal, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation, format_value
from neuro.admin.authorization import error_response
from neuro.admin.schemas.stats import Readiness
from neuro.errors import ClusterChangeRejected

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

_ERRORS = {
    409: "The cluster rejected the change",
    503: "There is no leader, or the outcome of the change is unknown",
}
_UNKNOWN_OUTCOME_REASONS = ("not_leader", "cluster_unreachable", "request_timeout")


class MembersView(Protocol):
    """The node interface for cluster changes. Any method can raise `ClusterChangeRejected`."""

    async def transfer_leadership(self, node: int, *, by: str) -> dict[str, Any]:
        """Transfer Raft leadership to member `node`. `by` identifies the caller for the log."""
        ...

    async def remove_member(self, node: int, *, by: str) -> dict[str, Any]:
        """Remove member `node` from the cluster permanently, and return the remaining members."""
        ...

    async def forget_member(self, node: int, *, by: str) -> dict[str, Any]:
        """Stop counting `node` as a member of a cluster on etcd, and return the remaining IDs."""
        ...

    async def create_join_token(self, *, by: str) -> dict[str, Any]:
        """Create a token that admits one new node."""
        ...

    async def measure_round_trips(self) -> dict[str, Any]:
        """Measure the round-trip time from this node to the other members."""
        ...

    async def drain(self, *, is_drained: bool, by: str) -> dict[str, Any]:
        """Take this node out of rotation or put it back, and return its readiness."""
        ...


def list_members_operations(view: MembersView) -> Iterator[Operation]:
    """Yield the admin API operations that change the cluster. They require the admin token."""

    async def drain(call: Call) -> Response:
        is_drained = call.document.get("drained")
        if not isinstance(is_drained, bool):
            return error_response(
                400,
                "members_invalid",
                f"invalid field `drained`: expected true or false, got {format_value(is_drained)}",
            )
        return JSONResponse(await view.drain(is_drained=is_drained, by=call.actor))

    yield Operation(
        path="/api/v1/members/transfer",
        method="POST",
        text="Transfer Raft leadership to another member, like `neurocache ctl members transfer`",
        run=_change(view.transfer_leadership),
        access=Access.OPERATE,
        what="cluster changes",
        code="members_invalid",
        body=MemberRequest,
        response_type=Leader,
        errors=_ERRORS,
    )
    yield Operation(
        path="/api/v1/members/remove",
        method="POST",
        text="Remove a member permanently, like `neurocache ctl members remove`. Its ID "
        "cannot be reused",
        run=_change(view.remove_member),
        access=Access.OPERATE,
        what="cluster changes",
        code="members_invalid",
        body=MemberRequest,
        response_type=MemberList,
        errors=_ERRORS,
    )
    yield Operation(
        path="/api/v1/members/forget",
        method="POST",
        text="Stop counting a Raft learner or a node on etcd that is down as a member, like "
        "`neurocache ctl members forget`",
        run=_change(view.forget_member),
        access=Access.OPERATE,
        what="cluster changes",
        code="members_invalid",
        body=MemberRequest,
        response_type=NodeList,
        errors=_ERRORS,
    )
    yield Operation(
        path="/api/v1/drain",
        method="POST",
        text="Take this node out of rotation or put it back, like `neurocache ctl drain`. A "
        "drained node reports `drained` in `/readyz`, transfers leadership and keeps "
        "serving requests",
        run=drain,
        access=Access.OPERATE,
        what="cluster changes",
        code="members_invalid",
        body=DrainRequest,
        response_type=Readiness,
    )


def list_topology_operations(view: MembersView) -> Iterator[Operation]:
    """Yield the admin API operations that create join tokens and measure round-trip times."""

    async def show_round_trips(_: Call) -> Response:
        return JSONResponse(await view.measure_round_trips())

    yield Operation(
        path="/api/v1/members/join-token",
        method="POST",
        text="Create a token that admits one node within one hour, like `neurocache ctl "
        "join-token create`. Treat it like a password",
        run=lambda call: _respond(view.create_join_token(by=call.actor)),
        access=Access.OPERATE,
        what="cluster changes",
        code="members_invalid",
        response_type=NewJoinToken,
        errors=_ERRORS,
    )
    yield Operation(
        path="/api/v1/members/round-trips",
        text="Measure the round-trip time to each other running member that shares its cache, "
        "with one TCP handshake",
        run=show_round_trips,
        access=Access.READ,
        response_type=RoundTrips,
    )


async def _respond(change: Awaitable[dict[str, Any]]) -> Response:
    try:
        return JSONResponse(await change)
    except ClusterChangeRejected as error:
        is_outcome_unknown = not error.is_certain or error.reason in _UNKNOWN_OUTCOME_REASONS
        return error_response(503 if is_outcome_unknown else 409, error.reason, error.message)


def _change(
    change: Callable[..., Awaitable[dict[str, Any]]],
) -> Callable[[Call], Awaitable[Response]]:
    async def run(call: Call) -> Response:
        node = call.document.get("node")
        if type(node) is not int or node < 1:
            return error_response(
                400,
                "members_invalid",
                f"invalid field `node`: expected a positive node ID, got {format_value(node)}",
            )
        return await _respond(change(node, by=call.actor))

    return run


class MemberRequest(TypedDict):
    """The member to act on."""

    node: int


class DrainRequest(TypedDict):
    """Whether to take this node out of rotation."""

    drained: Annotated[bool, "True to drain the node, false to put it back into rotation"]


class NewJoinToken(TypedDict):
    """A single-use token for `neurocache join`."""

    token: str
    expires_at: Annotated[int, "Unix time"]


class RoundTrip(TypedDict):
    """The round-trip time from this node to one member."""

    node: int
    rtt_s: Annotated[float | None, "Null if the member did not accept the connection within 2 s"]


class RoundTrips(TypedDict):
    """The round-trip times from this node to the other members."""

    members: list[RoundTrip]


class Leader(TypedDict):
    """The current leader."""

    leader: int


class NodeList(TypedDict):
    """The IDs of the members of a cluster on etcd."""

    nodes: list[int]


class KnownMember(TypedDict):
    """A cluster member."""

    node: int
    role: Literal["voter", "learner", "witness"]
    leader: bool
    raft_address: str
    client_address: str
    version: Annotated[int, "Highest protocol version that the member supports; 0 if not reported"]


class MemberList(TypedDict):
    """The cluster members after a change."""

    members: list[KnownMember]
