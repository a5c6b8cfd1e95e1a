"""Changes of the group: who leads, who belongs to it, who gets no traffic.

Owns paths, who may, and status codes. Never: whether a change is safe.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Literal, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.access import fault
from neuro.admin.api.operation import Access, Call, Operation
from neuro.admin.documents.figures import Readiness
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

_REFUSALS = {
    409: "the group refuses, and says why",
    503: "nobody leads, or it is not known whether the change was made",
}
_UNSURE = ("not_leader", "cluster_unreachable", "request_timeout")


class GroupRefused(NeuroCacheError):
    """The group was not changed, or, where that is not certain, nobody knows."""

    code = "group_refused"
    reason: str = ""
    """The group's own code."""
    is_certain: bool = True


class MembersView(Protocol):
    """What is asked of a node; each raises GroupRefused."""

    async def transfer_leadership(self, node: int, *, by: str) -> dict[str, Any]:
        """Another member leads."""
        ...

    async def remove_member(self, node: int, *, by: str) -> dict[str, Any]:
        """A member leaves for good."""
        ...

    async def drain(self, *, is_drained: bool, by: str) -> dict[str, Any]:
        """The node is taken out of rotation, or put back; its readiness."""
        ...


def list_members_operations(view: MembersView) -> Iterator[Operation]:
    """Only for whoever runs the nodes: a token for purges is not enough."""

    async def drain(call: Call) -> Response:
        is_drained = call.document.get("drained")
        if not isinstance(is_drained, bool):
            return fault(400, "members_invalid", "`drained` is true or false")
        return JSONResponse(await view.drain(is_drained=is_drained, by=call.actor))

    yield Operation(
        path="/api/v1/members/transfer",
        method="POST",
        text="Has another member lead the store, as `neurocache ctl members transfer`",
        run=_change(view.transfer_leadership),
        access=Access.OPERATE,
        what="changes of the group",
        code="members_invalid",
        body=MemberRequest,
        form=Leader,
        refusals=_REFUSALS,
    )
    yield Operation(
        path="/api/v1/members/remove",
        method="POST",
        text="Takes a member out for good, as `neurocache ctl members remove`: its id is never "
        "used again",
        run=_change(view.remove_member),
        access=Access.OPERATE,
        what="changes of the group",
        code="members_invalid",
        body=MemberRequest,
        form=MemberList,
        refusals=_REFUSALS,
    )
    yield Operation(
        path="/api/v1/drain",
        method="POST",
        text="Takes this node out of rotation, or back, as `neurocache ctl drain`: `/readyz` says "
        "`drained`, leadership is given away, and whoever still comes is served",
        run=drain,
        access=Access.OPERATE,
        what="changes of the group",
        code="members_invalid",
        body=DrainRequest,
        form=Readiness,
    )


def _change(
    change: Callable[..., Awaitable[dict[str, Any]]],
) -> Callable[[Call], Awaitable[Response]]:
    async def run(call: Call) -> Response:
        node = call.document.get("node")
        if type(node) is not int or node < 1:
            return fault(400, "members_invalid", "`node` is the number of a member")
        try:
            return JSONResponse(await change(node, by=call.actor))
        except GroupRefused as error:
            is_open = not error.is_certain or error.reason in _UNSURE
            return fault(503 if is_open else 409, error.reason, error.message)

    return run


class MemberRequest(TypedDict):
    """Which member is meant."""

    node: int


class DrainRequest(TypedDict):
    """Whether this node is out of rotation."""

    drained: Annotated[bool, "true: no balancer should send anybody here"]


class Leader(TypedDict):
    """Who leads now."""

    leader: int


class KnownMember(TypedDict):
    """A member after a change."""

    node: int
    role: Literal["voter", "learner", "witness"]
    leader: bool
    raft_address: str
    client_address: str
    version: Annotated[int, "what its build knows, a group uses what all know; 0: it has not said"]


class MemberList(TypedDict):
    """Who belongs to the group."""

    members: list[KnownMember]
