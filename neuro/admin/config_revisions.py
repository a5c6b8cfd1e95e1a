"""Admin endpoints for the cluster configuration: history, diff, push and rollback.

Only operators may read the text of a revision, because it can contain origin credentials.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, NotRequired, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.api.operation import Access, Call, Operation, Parameter, name_type
from neuro.admin.authorization import fault
from neuro.errors import ConfigError, RevisionRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

BODY_BYTES_MAX: Final = 32 << 20
"""Size limit of a push: the largest configuration text plus its files in Base64."""
NOTE_LENGTH_MAX: Final = 200
TASTE_S_MAX: Final = 3_600
_NUMBER_MAX: Final = 999_999_999
_FAULTS_MAX: Final = 50
_CODE: Final = "revision_invalid"
_NONE: Final = {404: "The node uses a local configuration, or the revision does not exist"}
_REFUSALS: Final = {
    **_NONE,
    409: "Conflict with another revision; the message lists that revision's changes",
    503: "No quorum",
}


class RevisionsView(Protocol):
    """The node interface for revisions of the cluster configuration.

    Any method can raise `RevisionRejected`, or `ConfigError` for an invalid configuration.
    """

    def describe(self) -> dict[str, Any]:
        """Return the revision history and the revision that each node runs."""
        ...

    async def show(self, number: int) -> dict[str, Any]:
        """Return the text of configuration revision `number`; 0 means the active revision."""
        ...

    async def compare(self, old: int, new: int) -> dict[str, Any]:
        """Return the differences between two configuration revisions.

        Args:
            old: Revision number; 0 for the revision before `new`.
            new: Revision number; 0 for the active revision.
        """
        ...

    async def push(self, order: Mapping[str, Any], *, by: str) -> dict[str, Any]:
        """Start rolling out a new revision, given a `PushRequest` with decoded files."""
        ...

    async def go_back(self, number: int, *, keeps_cache: bool, by: str) -> dict[str, Any]:
        """Roll back to configuration revision `number`; 0 means the previous revision."""
        ...

    async def stop(self, number: int, *, by: str) -> dict[str, Any]:
        """Abort the rollout of configuration revision `number` if it is still in progress."""
        ...


def list_revision_operations(find_view: Callable[[], RevisionsView | None]) -> Iterator[Operation]:
    """Yield the admin API operations that read and change the cluster configuration."""

    def serve(
        work: Callable[[RevisionsView, Call], Awaitable[dict[str, Any]]],
    ) -> Callable[[Call], Awaitable[Response]]:
        return lambda call: _answer(find_view(), work, call)

    def number(name: str, text: str) -> Parameter:
        return Parameter(name, text, default=0, maximum=_NUMBER_MAX)

    guarded: dict[str, Any] = {
        "access": Access.OPERATE,
        "what": "cluster configuration requests",
        "code": _CODE,
    }
    yield Operation(
        path="/api/v1/config/history",
        text="List the revisions of the cluster configuration and the revision that each node runs",
        run=serve(_describe),
        access=Access.LOOK,
        form=Revisions,
        refusals=_NONE,
    )
    yield Operation(
        path="/api/v1/config/revision",
        text="Get the text of a revision, like `neurocache ctl config get`",
        run=serve(lambda view, call: view.show(call.values["number"])),
        parameters=(number("number", "Revision number; 0 for the active revision"),),
        form=RevisionText,
        refusals=_NONE,
        **guarded,
    )
    yield Operation(
        path="/api/v1/config/diff",
        text="Compare two revisions, like `neurocache ctl config diff`",
        run=serve(lambda view, call: view.compare(call.values["old"], call.values["new"])),
        parameters=(
            number("old", "Revision number; 0 for the revision before `new`"),
            number("new", "Revision number; 0 for the active revision"),
        ),
        form=Difference,
        refusals=_NONE,
        **guarded,
    )
    yield Operation(
        path="/api/v1/config/push",
        method="POST",
        text="Roll out a new revision to all nodes, like `neurocache ctl config push`",
        run=serve(lambda view, call: view.push(_read_push(call.document), by=call.actor)),
        body=PushRequest,
        body_bytes_max=BODY_BYTES_MAX,
        form=Pushed,
        refusals=_REFUSALS,
        **guarded,
    )
    yield Operation(
        path="/api/v1/config/rollback",
        method="POST",
        text="Abort the current rollout or roll back to an earlier revision, like "
        "`neurocache ctl config rollback`",
        run=serve(_go_back),
        body=RollbackRequest,
        form=Pushed,
        refusals=_REFUSALS,
        **guarded,
    )


async def _answer(
    view: RevisionsView | None,
    work: Callable[[RevisionsView, Call], Awaitable[dict[str, Any]]],
    call: Call,
) -> Response:
    if view is None:
        text = (
            "cluster configuration is disabled: this node uses a local configuration; "
            "start it with `--shared-config`"
        )
        return fault(404, "no_shared_config", text)
    try:
        return JSONResponse(await work(view, call))
    except RevisionRefused as error:
        return fault(error.status, error.code, error.message)
    except ConfigError as error:
        return fault(400, _CODE, "\n".join(error.faults[:_FAULTS_MAX]) or error.message)


async def _describe(view: RevisionsView, _: Call) -> dict[str, Any]:
    return view.describe()


async def _go_back(view: RevisionsView, call: Call) -> dict[str, Any]:
    order = {"to": 0, "keep_cache": False} | call.document
    _check_types(order, to=int, keep_cache=bool, stop=int)
    if "stop" in order:
        return await view.stop(order["stop"], by=call.actor)
    return await view.go_back(order["to"], keeps_cache=order["keep_cache"], by=call.actor)


def _read_push(document: dict[str, Any]) -> dict[str, Any]:
    order = {"text": None, "name": "text", "files": {}, "note": "", "dry_run": False} | document
    _check_types(
        order, text=str, name=str, files=dict, note=str, dry_run=bool, base=int, canary_s=int
    )
    if len(order["note"]) > NOTE_LENGTH_MAX or not order["note"].isprintable():
        raise ConfigError(
            f"invalid field `note`: expected one line of up to {NOTE_LENGTH_MAX} "
            "printable characters"
        )
    if not 0 <= order.get("canary_s", 0) <= TASTE_S_MAX:
        raise ConfigError(
            f"invalid field `canary_s`: expected 0 to {TASTE_S_MAX}, got {order['canary_s']}"
        )
    try:
        files = {name: base64.b64decode(data) for name, data in order["files"].items()}
    except (ValueError, TypeError):
        raise ConfigError(
            "invalid field `files`: expected the content of each file in Base64"
        ) from None
    return order | {"files": files}


def _check_types(order: Mapping[str, Any], **types: type) -> None:
    for name, value in order.items():
        if name not in types:
            raise ConfigError(f"unknown field `{name}`: expected one of {', '.join(types)}")
        if type(value) is not types[name]:
            expected, found = name_type(types[name]()), name_type(value)
            raise ConfigError(f"invalid field `{name}`: expected {expected}, got {found}")


class PushRequest(TypedDict):
    """A new revision of the cluster configuration."""

    text: Annotated[
        str, "TOML with the sites and the tables `[https]`, `[origin]`, `[cache]` and `[policy]`"
    ]
    name: NotRequired[Annotated[str, "File name to use in error messages"]]
    files: NotRequired[
        Annotated[
            dict[str, str],
            "Base64 content of the files that the text refers to, by name. Files that are "
            "omitted stay unchanged",
        ]
    ]
    base: NotRequired[Annotated[int, "Reject the push unless this revision is still active"]]
    note: NotRequired[Annotated[str, "One line of up to 200 characters for the history"]]
    canary_s: NotRequired[Annotated[int, "Duration of the canary phase, 0 to 3,600; default 30"]]
    dry_run: NotRequired[bool]


class RollbackRequest(TypedDict):
    """The revision to roll back to, or the rollout to abort."""

    to: NotRequired[Annotated[int, "Revision to restore; 0 for the previous one"]]
    stop: NotRequired[
        Annotated[
            int,
            "Instead of rolling back, abort the rollout of this revision if it is still in "
            "progress",
        ]
    ]
    keep_cache: NotRequired[Annotated[bool, "If false, the sites that change are purged"]]


class Pushed(TypedDict):
    """A revision whose rollout has started."""

    number: Annotated[int, "0 for a dry run, or if nothing changed"]
    lines: Annotated[list[str], "Description of the changes"]
    replay: Annotated[list[str], "How the revision would affect this node's recent requests"]


class Difference(TypedDict):
    """The differences between two revisions."""

    old: int
    new: int
    lines: list[str]


class RevisionText(TypedDict):
    """The content of one revision."""

    number: int
    text: str
    files: Annotated[list[str], "Names of the files stored with the revision"]


class RevisionRow(TypedDict):
    """One entry of the revision history."""

    number: int
    state: Literal["active", "rolling_out", "superseded", "aborted"]
    at: Annotated[int, "Unix time of the push"]
    node: Annotated[int, "Node that received the push"]
    note: str
    canary_s: int
    decision: Annotated[str, "Why the rollout was aborted, or the result of the canary phase"]


class RevisionNode(TypedDict):
    """The revision that a live node runs."""

    node: int
    revision: int
    error: Annotated[str, "Why the node cannot apply the active revision"]


class Revisions(TypedDict):
    """The history and rollout state of the cluster configuration."""

    stable: Annotated[int, "The active revision; 0 if there is none yet"]
    next: Annotated[int, "The revision being rolled out; 0 if there is none"]
    step: Annotated[
        Literal["", "check", "canary"], "Phase of the rollout; empty if none is in progress"
    ]
    canary_node: int
    canary_elapsed_s: int
    revisions: Annotated[list[RevisionRow], "Newest first"]
    nodes: list[RevisionNode]
    unmanaged_nodes: Annotated[
        list[int],
        "Nodes that use a local configuration or run a version without cluster configuration",
    ]
    replay: Annotated[list[str], "How the newest revision affects the recent requests of all nodes"]
