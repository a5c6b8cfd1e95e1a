"""Trained models: which there are, which the group uses, and a new one.

Owns their paths, who may, and status codes. Never: the answers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any, Final, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.access import fault
from neuro.admin.api.operation import Access, Call, Operation, Parameter
from neuro.errors import NeuroCacheError
from neuro.predict.model_card import MODEL_BYTES_MAX, ModelInvalid

if TYPE_CHECKING:
    from collections.abc import Iterator

PATH: Final = "/api/v1/models"
_CODE: Final = "model_invalid"
_OFF: Final = {409: "nothing is predicted"}
_REFUSALS: Final = {
    **_OFF,
    500: "the node's disk refused",
    503: "without a quorum the group can not be told",
}


class ModelsView(Protocol):
    """What the routes ask of a node; ModelInvalid says what is wrong with a question."""

    async def describe(self) -> dict[str, Any]:
        """All models."""
        ...

    async def show(self, start: str) -> dict[str, Any]:
        """One, by the start of its name; with nothing the one in use."""
        ...

    async def add(self, data: bytes, *, is_for_use: bool) -> dict[str, Any]:
        """Gives a model to the group."""
        ...

    async def put_in_use(self, start: str) -> dict[str, Any]:
        """Every node uses it from now on, or none."""
        ...

    async def roll_back(self) -> dict[str, Any]:
        """Back to what was in use before."""
        ...


Ask = Callable[[ModelsView, Call], Awaitable[dict[str, Any]]]


def list_model_operations(find_view: Callable[[], ModelsView | None]) -> Iterator[Operation]:
    """All of them; without a view the node predicts nothing."""
    yield Operation(
        path=PATH,
        text="The trained models of the group, the latest first",
        run=_answer(find_view, lambda view, _: view.describe()),
        form=ModelList,
        refusals=_OFF,
    )
    yield Operation(
        path=f"{PATH}/show",
        method="POST",
        text="A model's report and its URLs",
        run=_answer(find_view, lambda view, call: view.show(_read_name(call.document))),
        access=Access.LOOK,
        code=_CODE,
        body=ModelRequest,
        form=ShownModel,
        refusals=_REFUSALS,
    )
    yield from _list_changes(find_view)


def _list_changes(find_view: Callable[[], ModelsView | None]) -> Iterator[Operation]:
    async def add(view: ModelsView, call: Call) -> dict[str, Any]:
        return await view.add(call.document, is_for_use=call.values["activate"])

    yield Operation(
        path=PATH,
        method="POST",
        text="Gives a new model to the group",
        run=_answer(find_view, add),
        access=Access.OPERATE,
        what="new models",
        code=_CODE,
        parameters=(Parameter("activate", "all nodes use it from now on", default=False),),
        body=bytes,
        body_bytes_max=MODEL_BYTES_MAX,
        form=KnownModel,
        refusals=_REFUSALS,
    )
    yield Operation(
        path=f"{PATH}/activate",
        method="POST",
        text="All nodes use this model from now on, or none",
        run=_answer(find_view, lambda view, call: view.put_in_use(_read_name(call.document))),
        access=Access.OPERATE,
        what="changes of models",
        code=_CODE,
        body=ModelRequest,
        form=ActiveModel,
        refusals=_REFUSALS,
    )
    yield Operation(
        path=f"{PATH}/rollback",
        method="POST",
        text="Back to what was in use before",
        run=_answer(find_view, lambda view, _: view.roll_back()),
        access=Access.OPERATE,
        what="changes of models",
        code=_CODE,
        form=ActiveModel,
        refusals={400: "there was nothing", **_REFUSALS},
    )


def _answer(
    find_view: Callable[[], ModelsView | None], ask: Ask
) -> Callable[[Call], Awaitable[Response]]:
    async def answer(call: Call) -> Response:
        view = find_view()
        if view is None:
            return fault(409, "prediction_off", "this node does not predict")
        try:
            return JSONResponse(await ask(view, call))
        except ModelInvalid as error:
            return fault(400, _CODE, error.message)
        except NeuroCacheError as error:
            return fault(503, error.code, f"the group can not be told: {error.message}")
        except OSError as error:
            return fault(500, "disk", f"the node's disk refused: {error.strerror}")

    return answer


def _read_name(document: dict[str, Any]) -> str:
    """The start of a model's name; anything else is the start of none."""
    name = document.get("model")
    return name if isinstance(name, str) else "?"


class KnownModel(TypedDict):
    """A model of the group."""

    model: Annotated[str, "the start of its name, which is its hash"]
    active: Annotated[bool, "all nodes use it, or will once they have it"]
    made_s: Annotated[int, "seconds since 1970"]
    size_bytes: int
    url_count: int
    scores: Annotated[dict[str, Any], "of its training"]
    nodes: Annotated[list[str], "those that have it"]


class ModelList(TypedDict):
    """The models of the group, the latest first."""

    error: Annotated[str, "why this node goes on without the one in use"]
    models: list[KnownModel]


class ShownModel(KnownModel):
    """One model with what it knows."""

    report: Annotated[dict[str, Any], "of its training"]
    urls: list[str]


class ModelRequest(TypedDict, total=False):
    """Which model is meant."""

    model: Annotated[str, "the start of its name; empty: none, or the one in use"]


class ActiveModel(TypedDict):
    """What all nodes use from now on."""

    active: Annotated[str, "empty: none"]
