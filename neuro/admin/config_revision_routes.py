"""Admin endpoints for the cluster configuration: history, diff, push and rollback.

Reading the text of a revision requires the admin token, because it can contain origin credentials.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, NotRequired, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import (
    Access,
    Call,
    Operation,
    Parameter,
    describe_json_type,
)
from neuro.admin.authorization import error_response
from neuro.errors import ConfigError, RevisionRejected

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

BODY_BYTES_MAX: Final = 32 << 20
"""Size limit of a push: the largest configuration text plus its files in Base64."""
NOTE_LENGTH_MAX: Final = 200
CANARY_S_MAX: Final = 3_600
_NUMBER_MAX: Final = 999_999_999
_ERRORS_MAX: Final = 50
_CODE: Final = "revision_invalid"
_NOT_FOUND: Final = {404: "The node uses a local configuration, or the revision does not exist"}
_ERRORS: Final = {
    **_NOT_FOUND,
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

    async def push(self, request: Mapping[str, Any], *, by: str) -> dict[str, Any]:
        """Validate a new cluster configuration, and start rolling it out to all nodes.

        Args:
            request: A `PushRequest` whose files are already decoded from Base64.
            by: The caller's identity, for the audit log.
        """
        ...

    async def roll_back(self, number: int, *, keeps_cache: bool, by: str) -> dict[str, Any]:
        """Start a rollback of the cluster configuration to an earlier revision.

        Args:
            number: Revision to restore; 0 for the one that was active before the current one.
            keeps_cache: If false, the cached objects of the sites that change are purged.
            by: The caller's identity, for the audit log.
        """
        ...

    async def abort(self, number: int, *, by: str) -> dict[str, Any]:
        """Abort the rollout of configuration revision `number` if it is still in progress."""
        ...


def list_revision_operations(get_view: Callable[[], RevisionsView | None]) -> Iterator[Operation]:
    """Yield the admin API operations that read and change the cluster configuration."""

    def serve(
        handler: Callable[[RevisionsView, Call], Awaitable[dict[str, Any]]],
    ) -> Callable[[Call], Awaitable[Response]]:
        return lambda call: _respond(get_view(), handler, call)

    def number(name: str, text: str) -> Parameter:
        return Parameter(name, text, default=0, maximum=_NUMBER_MAX)

    operator_only: dict[str, Any] = {
        "access": Access.OPERATE,
        "what": "cluster configuration requests",
        "code": _CODE,
    }
    yield Operation(
        path="/api/v1/config/history",
        text="List the revisions of the cluster configuration and the revision that each node runs",
        run=serve(_describe),
        access=Access.READ,
        response_type=Revisions,
        errors=_NOT_FOUND,
    )
    yield Operation(
        path="/api/v1/config/revision",
        text="Get the text of a revision, like `neurocache ctl config get`",
        run=serve(lambda view, call: view.show(call.values["number"])),
        parameters=(number("number", "Revision number; 0 for the active revision"),),
        response_type=RevisionText,
        errors=_NOT_FOUND,
        **operator_only,
    )
    yield Operation(
        path="/api/v1/config/diff",
        text="Compare two revisions, like `neurocache ctl config diff`",
        run=serve(lambda view, call: view.compare(call.values["old"], call.values["new"])),
        parameters=(
            number("old", "Revision number; 0 for the revision before `new`"),
            number("new", "Revision number; 0 for the active revision"),
        ),
        response_type=Difference,
        errors=_NOT_FOUND,
        **operator_only,
    )
    yield Operation(
        path="/api/v1/config/push",
        method="POST",
        text="Roll out a new revision to all nodes, like `neurocache ctl config push`",
        run=serve(lambda view, call: view.push(_read_push(call.document), by=call.actor)),
        body=PushRequest,
        body_bytes_max=BODY_BYTES_MAX,
        response_type=Pushed,
        errors=_ERRORS,
        **operator_only,
    )
    yield Operation(
        path="/api/v1/config/rollback",
        method="POST",
        text="Abort the current rollout or roll back to an earlier revision, like "
        "`neurocache ctl config rollback`",
        run=serve(_roll_back),
        body=RollbackRequest,
        response_type=Pushed,
        errors=_ERRORS,
        **operator_only,
    )


async def _respond(
    view: RevisionsView | None,
    handler: Callable[[RevisionsView, Call], Awaitable[dict[str, Any]]],
    call: Call,
) -> Response:
    if view is None:
        text = (
            "cluster configuration is disabled: this node uses a local configuration; "
            "start it with `--shared-config`"
        )
        return error_response(404, "no_shared_config", text)
    try:
        return JSONResponse(await handler(view, call))
    except RevisionRejected as error:
        return error_response(error.status, error.code, error.message)
    except ConfigError as error:
        return error_response(400, _CODE, "\n".join(error.faults[:_ERRORS_MAX]) or error.message)


async def _describe(view: RevisionsView, _: Call) -> dict[str, Any]:
    return view.describe()


async def _roll_back(view: RevisionsView, call: Call) -> dict[str, Any]:
    request = {"to": 0, "keep_cache": False} | call.document
    _check_types(request, to=int, keep_cache=bool, stop=int)
    if "stop" in request:
        return await view.abort(request["stop"], by=call.actor)
    return await view.roll_back(request["to"], keeps_cache=request["keep_cache"], by=call.actor)


def _read_push(document: dict[str, Any]) -> dict[str, Any]:
    request = {"text": None, "name": "text", "files": {}, "note": "", "dry_run": False} | document
    _check_types(
        request, text=str, name=str, files=dict, note=str, dry_run=bool, base=int, canary_s=int
    )
    if len(request["note"]) > NOTE_LENGTH_MAX or not request["note"].isprintable():
        raise ConfigError(
            f"invalid field `note`: expected one line of up to {NOTE_LENGTH_MAX} "
            "printable characters"
        )
    if not 0 <= request.get("canary_s", 0) <= CANARY_S_MAX:
        raise ConfigError(
            f"invalid field `canary_s`: expected 0 to {CANARY_S_MAX}, got {request['canary_s']}"
        )
    try:
        files = {name: base64.b64decode(data) for name, data in request["files"].items()}
    except (ValueError, TypeError):
        raise ConfigError(
            "invalid field `files`: expected the content of each file in Base64"
        ) from None
    return request | {"files": files}


def _check_types(request: Mapping[str, Any], **types: type) -> None:
    for name, value in request.items():
        if name not in types:
            raise ConfigError(f"unknown field `{name}`: expected one of {', '.join(types)}")
        if type(value) is not types[name]:
            expected, found = describe_json_type(types[name]()), describe_json_type(value)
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
    down_nodes: Annotated[list[int], "Members that are down. They catch up when they return"]
    replay: Annotated[list[str], "How the newest revision affects the recent requests of all nodes"]
