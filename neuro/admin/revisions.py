"""The configuration for all nodes of a group: its revisions, and orders to change it.

Owns paths, who may, and status codes. A revision's text is for operators alone: it may hold what
origins are sent as credentials. Never: whether a revision is good.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, NotRequired, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.access import fault
from neuro.admin.api.operation import Access, Call, Operation, Parameter
from neuro.errors import ConfigError, NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

BODY_BYTES_MAX: Final = 32 << 20
"""The longest text, and its files in Base64."""
NOTE_LENGTH_MAX: Final = 200
TASTE_S_MAX: Final = 3_600
_NUMBER_MAX: Final = 999_999_999
_FAULTS_MAX: Final = 50
_CODE: Final = "revision_invalid"
_NONE: Final = {404: "the node has a configuration of its own, or there is no such revision"}
_REFUSALS: Final = {
    **_NONE,
    409: "another revision came first; the text has what that one changes",
    503: "no majority answers",
}


class RevisionRefused(NeuroCacheError):
    """An order that cannot be carried out as things stand."""

    code = "revision_rejected"
    status: int = 409


class RevisionsView(Protocol):
    """What is asked of a node; each may raise RevisionRefused, or ConfigError for a text."""

    def describe(self) -> dict[str, Any]:
        """The history, and where each node is."""
        ...

    async def show(self, number: int) -> dict[str, Any]:
        """One revision; 0: the one in force."""
        ...

    async def compare(self, old: int, new: int) -> dict[str, Any]:
        """How two differ; 0: the one before `new`, and the one in force."""
        ...

    async def push(self, order: Mapping[str, Any], *, by: str) -> dict[str, Any]:
        """Sets a revision on its way; the order as `PushRequest`, with its files as bytes."""
        ...

    async def go_back(self, number: int, *, keeps_cache: bool, by: str) -> dict[str, Any]:
        """Sets an earlier revision on its way again; 0: the one before."""
        ...

    async def stop(self, number: int, *, by: str) -> dict[str, Any]:
        """Gives up a revision that is still on its way."""
        ...


def list_revision_operations(find_view: Callable[[], RevisionsView | None]) -> Iterator[Operation]:
    """Those that look, and those that change."""

    def serve(
        work: Callable[[RevisionsView, Call], Awaitable[dict[str, Any]]],
    ) -> Callable[[Call], Awaitable[Response]]:
        return lambda call: _answer(find_view(), work, call)

    def number(name: str, text: str) -> Parameter:
        return Parameter(name, text, default=0, maximum=_NUMBER_MAX)

    guarded: dict[str, Any] = {"access": Access.OPERATE, "what": "revisions", "code": _CODE}
    yield Operation(
        path="/api/v1/config/history",
        text="The revisions of the group's configuration, and which one each node runs",
        run=serve(_describe),
        access=Access.LOOK,
        form=Revisions,
        refusals=_NONE,
    )
    yield Operation(
        path="/api/v1/config/revision",
        text="The text of a revision, as `neurocache ctl config get`",
        run=serve(lambda view, call: view.show(call.values["number"])),
        parameters=(number("number", "0: the one in force"),),
        form=RevisionText,
        refusals=_NONE,
        **guarded,
    )
    yield Operation(
        path="/api/v1/config/diff",
        text="How two revisions differ, as `neurocache ctl config diff`",
        run=serve(lambda view, call: view.compare(call.values["old"], call.values["new"])),
        parameters=(number("old", "0: the one before `new`"), number("new", "0: the one in force")),
        form=Difference,
        refusals=_NONE,
        **guarded,
    )
    yield Operation(
        path="/api/v1/config/push",
        method="POST",
        text="Sets a revision on its way to all nodes, as `neurocache ctl config push`",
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
        text="Stops the revision on its way, or goes back, as `neurocache ctl config rollback`",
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
        text = "this node has a configuration of its own: start it with `--shared-config`"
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
        raise ConfigError(f"a note is one line of up to {NOTE_LENGTH_MAX} characters")
    if not 0 <= order.get("canary_s", 0) <= TASTE_S_MAX:
        raise ConfigError(f"a revision is tasted for up to {TASTE_S_MAX} s")
    try:
        files = {name: base64.b64decode(data) for name, data in order["files"].items()}
    except (ValueError, TypeError):
        raise ConfigError("`files` has the content of each in Base64") from None
    return order | {"files": files}


def _check_types(order: Mapping[str, Any], **types: type) -> None:
    for name, value in order.items():
        if type(value) is not types.get(name):
            raise ConfigError(f"`{name}` is missing, unknown, or of another type")


class PushRequest(TypedDict):
    """A configuration for all nodes."""

    text: Annotated[str, "TOML: sites, `[https]`, `[origin]`, `[cache]`, `[policy]`"]
    name: NotRequired[Annotated[str, "what faults call it"]]
    files: NotRequired[
        Annotated[dict[str, str], "Base64, by their names in the text; others stay as they are"]
    ]
    base: NotRequired[Annotated[int, "refused unless this revision is still the one in force"]]
    note: NotRequired[str]
    canary_s: NotRequired[Annotated[int, "for how long one node tries it first; 30"]]
    dry_run: NotRequired[bool]


class RollbackRequest(TypedDict):
    """Where to go back to."""

    to: NotRequired[Annotated[int, "0: the revision before"]]
    stop: NotRequired[Annotated[int, "instead: gives up this one, if it is still on its way"]]
    keep_cache: NotRequired[Annotated[bool, "else the sites that change are purged"]]


class Pushed(TypedDict):
    """A revision that is on its way."""

    number: Annotated[int, "0: a dry run, or nothing has changed"]
    lines: Annotated[list[str], "what it changes"]
    replay: Annotated[list[str], "what would become of this node's last requests"]


class Difference(TypedDict):
    """Between two revisions."""

    old: int
    new: int
    lines: list[str]


class RevisionText(TypedDict):
    """One revision."""

    number: int
    text: str
    files: Annotated[list[str], "the names of those that it has brought along"]


class RevisionRow(TypedDict):
    """What became of a revision."""

    number: int
    state: Literal["active", "rolling_out", "superseded", "aborted"]
    at: Annotated[int, "when it was pushed, in seconds since 1970"]
    node: Annotated[int, "where"]
    note: str
    canary_s: int
    decision: Annotated[str, "why it was given up, or what tasting has shown"]


class RevisionNode(TypedDict):
    """A node that is there."""

    node: int
    revision: int
    error: Annotated[str, "why it cannot run the one in force"]


class Revisions(TypedDict):
    """The configuration for all nodes."""

    stable: Annotated[int, "the revision in force; 0: none yet"]
    next: Annotated[int, "the one on its way; 0: none"]
    step: Literal["", "check", "canary"]
    canary_node: int
    canary_elapsed_s: int
    revisions: Annotated[list[RevisionRow], "the newest first"]
    nodes: list[RevisionNode]
    unmanaged_nodes: Annotated[
        list[int], "nodes with a configuration of their own, or an older build"
    ]
    replay: Annotated[list[str], "what the newest one makes of the last requests of all nodes"]
