"""Admin endpoints for prefetch results, predictions, access patterns and deleting learned data."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation, Parameter
from neuro.admin.authorization import error_response
from neuro.admin.schemas.explain import ExplainRequest
from neuro.admin.schemas.prediction import (
    Forget,
    Forgotten,
    Patterns,
    Prediction,
    Successors,
)
from neuro.proxy.explain_query_parser import ExplainInvalid

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

CODE: Final = "prediction_invalid"
PATTERNS_DEFAULT: Final = 20
PATTERNS_MAX: Final = 1_000
"""Maximum sessions per response: at most a few megabytes of JSON."""
PATTERNS_SKIP_MAX: Final = 1_000_000
"""Upper bound of the `skip` parameter, larger than the number of sessions that nodes store."""
_OFF: Final = (
    "next-request prediction is disabled on this node; see docs/guides/prefetch/prediction.md"
)


class PredictionView(Protocol):
    """The node interface for request prediction and prefetching."""

    async def describe_patterns(self, count: int, skip: int) -> dict[str, Any] | None:
        """Return a page of access patterns: sequences of URLs that one client requested.

        Skips the newest `skip` patterns, and returns the next `count`. Returns None if this node
        does not store patterns.
        """
        ...

    def describe_prediction(self) -> dict[str, Any]:
        """Return the outcomes of prefetches, and how many more requests and bytes they may use."""
        ...

    async def predict_next(self, document: Any) -> dict[str, Any] | None:
        """Return the URLs that clients request after a given URL, or None if prediction is off."""
        ...

    async def forget_urls(self, prefix: str) -> dict[str, Any] | None:
        """Delete what was learned about URLs under `prefix`; None if prediction is off."""
        ...

    async def forget_client(self, address: str) -> dict[str, Any] | None:
        """Delete the recorded requests of a client IP address; return None if prediction is off."""
        ...


def list_prediction_operations(view: PredictionView) -> Iterator[Operation]:
    """Yield the admin API operations that inspect predictions and delete learned data."""

    async def show_patterns(call: Call) -> Response:
        found = await view.describe_patterns(call.values["count"], call.values["skip"])
        if found is None:
            return error_response(
                409,
                "patterns_off",
                "access patterns are not available: they are kept in the KV store, "
                "which is disabled on this node",
            )
        return JSONResponse(found)

    async def show(_: Call) -> Response:
        return JSONResponse(view.describe_prediction())

    yield Operation(
        path="/api/v1/patterns",
        method="POST",
        text="List the most recent stored access patterns, newest last",
        run=show_patterns,
        access=Access.READ,
        code="patterns_invalid",
        parameters=(
            Parameter("count", "Number of sessions", PATTERNS_DEFAULT, 1, PATTERNS_MAX),
            Parameter("skip", "Number of newest sessions to skip", 0, 0, PATTERNS_SKIP_MAX),
        ),
        response_type=Patterns,
        errors={409: "The KV store is disabled"},
    )
    yield Operation(
        path="/api/v1/prediction",
        text="Get prefetch results and the remaining prefetch budgets",
        run=show,
        response_type=Prediction,
    )
    yield Operation(
        path="/api/v1/prediction/next",
        method="POST",
        text="List the URLs that clients request after a given URL",
        run=make_endpoint(view.predict_next),
        access=Access.READ,
        code=CODE,
        body=ExplainRequest,
        response_type=Successors,
        errors={409: "Prediction is disabled"},
    )
    yield Operation(
        path="/api/v1/prediction/forget",
        method="POST",
        text="Delete what the predictor has learned about a URL prefix or a client",
        run=make_endpoint(lambda document: _forget(view, document)),
        access=Access.OPERATE,
        what="deletions of learned data",
        code=CODE,
        body=Forget,
        response_type=Forgotten,
        errors={409: "Prediction is disabled"},
    )


async def _forget(view: PredictionView, document: Any) -> dict[str, Any] | None:
    if isinstance(address := document.get("client"), str):
        return await view.forget_client(address)
    prefix = document.get("url_prefix")
    if not isinstance(prefix, str) or not prefix.startswith(("http://", "https://")):
        raise ExplainInvalid(
            "invalid request body: expected `client` (an IP address) or "
            "`url_prefix` (starting with http:// or https://)"
        )
    if "*" in (prefix := prefix.removesuffix("*")):
        raise ExplainInvalid(f"invalid `url_prefix` `{prefix}`: `*` is supported only at the end")
    return await view.forget_urls(prefix)


def make_endpoint(
    handler: Callable[[Any], Awaitable[dict[str, Any] | None]],
) -> Callable[[Call], Awaitable[Response]]:
    async def respond(call: Call) -> Response:
        try:
            found = await handler(call.document)
        except ExplainInvalid as error:
            return error_response(400, CODE, error.message)
        return error_response(409, "prediction_off", _OFF) if found is None else JSONResponse(found)

    return respond
