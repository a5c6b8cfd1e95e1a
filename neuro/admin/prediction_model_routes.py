"""Admin endpoints to list, upload, activate and roll back trained prediction models."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any, Final, Protocol, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation, Parameter
from neuro.admin.authorization import error_response
from neuro.errors import NeuroCacheError
from neuro.prefetch.predictors.model_card import MODEL_BYTES_MAX, ModelInvalid

if TYPE_CHECKING:
    from collections.abc import Iterator

PATH: Final = "/api/v1/models"
_CODE: Final = "model_invalid"
_OFF: Final = {409: "Prediction is disabled"}
_ERRORS: Final = {
    **_OFF,
    500: "Disk error",
    503: "No quorum",
}


class ModelsView(Protocol):
    """The node interface for trained prediction models. Invalid input raises `ModelInvalid`."""

    async def describe(self) -> dict[str, Any]:
        """Return the list of the cluster's trained models."""
        ...

    async def show(self, id_prefix: str) -> dict[str, Any]:
        """Return the model whose ID starts with `id_prefix`; empty means the active model."""
        ...

    async def add(self, data: bytes, *, should_activate: bool) -> dict[str, Any]:
        """Upload a model file to the cluster, and activate it if `should_activate` is set."""
        ...

    async def activate(self, id_prefix: str) -> dict[str, Any]:
        """Make all nodes use the prediction model whose ID starts with `id_prefix`.

        An empty prefix deactivates the current model.
        """
        ...

    async def roll_back(self) -> dict[str, Any]:
        """Reactivate the previously active model."""
        ...


Handler = Callable[[ModelsView, Call], Awaitable[dict[str, Any]]]


def list_model_operations(get_view: Callable[[], ModelsView | None]) -> Iterator[Operation]:
    """Yield the admin API operations for models. `get_view` returns None if prediction is off."""
    yield Operation(
        path=PATH,
        text="List the trained prediction models of the cluster, newest first",
        run=make_endpoint(get_view, lambda view, _: view.describe()),
        response_type=ModelList,
        errors=_OFF,
    )
    yield Operation(
        path=f"{PATH}/show",
        method="POST",
        text="Get a model's training report and URLs",
        run=make_endpoint(get_view, lambda view, call: view.show(_read_name(call.document))),
        access=Access.READ,
        code=_CODE,
        body=ModelRequest,
        response_type=ShownModel,
        errors=_ERRORS,
    )
    yield from _list_changes(get_view)


def _list_changes(get_view: Callable[[], ModelsView | None]) -> Iterator[Operation]:
    async def add(view: ModelsView, call: Call) -> dict[str, Any]:
        return await view.add(call.document, should_activate=call.values["activate"])

    yield Operation(
        path=PATH,
        method="POST",
        text="Upload a model to the cluster",
        run=make_endpoint(get_view, add),
        access=Access.OPERATE,
        what="model uploads",
        code=_CODE,
        parameters=(Parameter("activate", "Also activate the model on all nodes", default=False),),
        body=bytes,
        body_bytes_max=MODEL_BYTES_MAX,
        response_type=KnownModel,
        errors=_ERRORS,
    )
    yield Operation(
        path=f"{PATH}/activate",
        method="POST",
        text="Activate a model on all nodes, or deactivate the active one",
        run=make_endpoint(get_view, lambda view, call: view.activate(_read_name(call.document))),
        access=Access.OPERATE,
        what="model changes",
        code=_CODE,
        body=ModelRequest,
        response_type=ActiveModel,
        errors=_ERRORS,
    )
    yield Operation(
        path=f"{PATH}/rollback",
        method="POST",
        text="Reactivate the previously active model",
        run=make_endpoint(get_view, lambda view, _: view.roll_back()),
        access=Access.OPERATE,
        what="model changes",
        code=_CODE,
        response_type=ActiveModel,
        errors={400: "There is no previous model", **_ERRORS},
    )


def make_endpoint(
    get_view: Callable[[], ModelsView | None], handler: Handler
) -> Callable[[Call], Awaitable[Response]]:
    async def respond(call: Call) -> Response:
        view = get_view()
        if view is None:
            return error_response(
                409,
                "prediction_off",
                "prediction is disabled on this node; see docs/guides/prefetch/prediction.md",
            )
        try:
            return JSONResponse(await handler(view, call))
        except ModelInvalid as error:
            return error_response(400, _CODE, error.message)
        except NeuroCacheError as error:
            return error_response(
                503, error.code, f"cannot update the cluster's models: {error.message}"
            )
        except OSError as error:
            return error_response(500, "disk", f"cannot access the model file: {error.strerror}")

    return respond


def _read_name(document: dict[str, Any]) -> str:
    """Return the model ID prefix in a request body, or a non-matching one if it is invalid."""
    name = document.get("model")
    return name if isinstance(name, str) else "?"


class KnownModel(TypedDict):
    """A trained prediction model in the cluster."""

    model: Annotated[str, "Model ID: a prefix of its hash"]
    active: Annotated[bool, "Whether all nodes use the model, or will once they have downloaded it"]
    created_s: Annotated[int, "Unix time at which it was trained"]
    size_bytes: int
    url_count: int
    scores: Annotated[dict[str, Any], "Evaluation results from training"]
    nodes: Annotated[list[str], "Nodes that have the model"]


class ModelList(TypedDict):
    """The trained models of the cluster, newest first."""

    error: Annotated[str, "Why this node is not using the active model"]
    models: list[KnownModel]


class ShownModel(KnownModel):
    """A prediction model with its training report and the URLs that it can predict."""

    report: Annotated[dict[str, Any], "Training report"]
    urls: list[str]


class ModelRequest(TypedDict, total=False):
    """The model to act on."""

    model: Annotated[
        str,
        "Prefix of the model ID. If empty, `show` returns the active model and `activate` "
        "deactivates it",
    ]


class ActiveModel(TypedDict):
    """The model that all nodes now use."""

    active: Annotated[str, "Model ID; empty if no model is active"]
