"""Admin endpoint for cache warming. It requires the same permission as a purge."""

from pydantic import Field

from neuro.admin.routing import Access, ApiError, Json, RequestModel, Router, Services
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.explain.query_parser import ExplainInvalid, parse_explain_query
from neuro.learning.actions.warming import warm_url
from neuro.learning.status.prediction import WarmResult

router = Router("warm_invalid")


class WarmRequest(RequestModel):
    """The URL to fetch into the cache."""

    url: str = Field(description="Absolute URL of one of the node's sites, percent-encoded")


@router.route("POST", "/api/v1/warm", Access.PURGE)
async def warm(body: WarmRequest, services: Services) -> Json[WarmResult]:
    """Fetch a URL into the cache unless it is fresh, and wait up to 60 s for the result."""
    try:
        query = parse_explain_query(body.url, client=ANONYMOUS_ADDRESS)
    except ExplainInvalid as error:
        raise ApiError(400, error.message) from error
    edge = services.edge
    return Json(await warm_url(query, edge.explainer, edge.make_background_fetcher(())))
