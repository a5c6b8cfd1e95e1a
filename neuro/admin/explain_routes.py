"""Admin endpoints that explain how a URL is cached and what the access log's reasons mean."""

from typing import Annotated

from pydantic import Field, Strict

from neuro.admin.routing import Access, ApiError, IsOperator, Json, RequestModel, Router, Services
from neuro.explain.query_parser import (
    HEADERS_MAX,
    ExplainInvalid,
    ExplainQuery,
    parse_explain_query,
)
from neuro.explain.reason_codes import REASONS
from neuro.explain.status import ExplainResponse, Reasons

router = Router(ExplainInvalid.code)


class ExplainRequest(RequestModel):
    """A hypothetical request. It is not sent to an origin and does not count against rate
    limits."""

    url: str = Field(description="Absolute URL: `http://HOST/PATH?QUERY`")
    method: str = Field("GET", description="Request method; default `GET`")
    # A strict tuple would reject a JSON array. Its items remain strict.
    headers: list[Annotated[tuple[str, str], Strict(False)]] = Field(
        [],
        max_length=HEADERS_MAX,
        description="Request headers as name and value pairs. `Accept-Encoding` defaults to that "
        "of a browser; an empty value omits it",
    )
    client: str = Field("127.0.0.1", description="Client IP address; default `127.0.0.1`")

    def to_query(self) -> ExplainQuery:
        """Parse the request, or raise `ApiError`."""
        try:
            return parse_explain_query(self.url, self.method, self.headers, self.client)
        except ExplainInvalid as error:
            raise ApiError(400, error.message) from error


@router.route("GET", "/api/v1/reasons", Access.PUBLIC)
async def list_reasons() -> Json[Reasons]:
    """List the reasons that appear in the access log, with explanations.

    `peer-N` (fetched from node N) is not listed.
    """
    return Json({"reasons": {reason: rule.text for reason, rule in REASONS.items()}})


@router.route("POST", "/api/v1/explain", Access.READ)
async def explain(
    body: ExplainRequest, services: Services, is_operator: IsOperator
) -> Json[ExplainResponse]:
    """Explain the cache state of a URL and how a request for it would be handled.

    Without the node's token, values of settings that are not public are replaced by `(hidden)`.
    """
    report = await services.edge.explainer.explain_with_locations(
        body.to_query(), services.reloader.loaded, is_operator=is_operator
    )
    return Json({"node": str(services.identity.id), **report})
