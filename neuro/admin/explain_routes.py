"""Admin endpoints that explain how a URL is cached and what the access log's reasons mean."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation
from neuro.admin.authorization import error_response
from neuro.admin.schemas.explain import ExplainRequest, ExplainResponse, Reasons
from neuro.explain.reason_codes import REASONS
from neuro.proxy.explain_query_parser import ExplainInvalid

if TYPE_CHECKING:
    from collections.abc import Iterator


class ExplainView(Protocol):
    """The node interface that the explain endpoint needs."""

    async def explain(self, document: Any) -> dict[str, Any]:
        """Report the cache state of the URL in an `ExplainRequest`, as an `ExplainResponse`."""
        ...


def list_explain_operations(view: ExplainView) -> Iterator[Operation]:
    """Yield the admin API operations that explain a URL and list the cache decision reasons."""

    async def explain(call: Call) -> Response:
        try:
            return JSONResponse(await view.explain(call.document))
        except ExplainInvalid as error:
            return error_response(400, error.code, error.message)

    async def list_reasons(_: Call) -> Response:
        return JSONResponse({"reasons": {reason: rule.text for reason, rule in REASONS.items()}})

    yield Operation(
        path="/api/v1/reasons",
        text="List the reasons that appear in the access log, with explanations. `peer-N` "
        "(fetched from node N) is not listed",
        run=list_reasons,
        response_type=Reasons,
    )
    yield Operation(
        path="/api/v1/explain",
        method="POST",
        text="Explain the cache state of a URL and how a request for it would be handled",
        run=explain,
        access=Access.READ,
        code=ExplainInvalid.code,
        body=ExplainRequest,
        response_type=ExplainResponse,
    )
