"""Admin endpoints for prefetch results, predictions, access patterns and deleting learned data."""

import string
from collections.abc import Awaitable
from functools import partial
from typing import Annotated, Final, TypeVar
from urllib.parse import quote

from fastapi import Query
from pydantic import Field, TypeAdapter, ValidationError

from neuro.admin.explain_routes import ExplainRequest
from neuro.admin.request_history_routes import Node
from neuro.admin.routing import Access, ApiError, Json, RequestModel, Router, Services
from neuro.explain.query_parser import ExplainInvalid
from neuro.learning.status.prediction import Forgotten, Patterns, Prediction, Successors
from neuro.learning.status.report import LearningReport, NodeLearning
from neuro.peers.node_requests import LEARNING_PATH
from neuro.server.learning_report import query_learning
from neuro.server.reports.member_queries import MemberQuery, query_members

PATTERNS_DEFAULT: Final = 20
PATTERNS_MAX: Final = 1_000
"""Maximum sessions per response: at most a few megabytes of JSON."""
PATTERNS_SKIP_MAX: Final = 1_000_000
"""Upper bound of the `skip` parameter, larger than the number of sessions that nodes store."""
_OFF: Final = (
    "next-request prediction is disabled on this node; see docs/guides/prefetch/prediction.md"
)
_ERRORS: Final = {409: "Prediction is disabled"}
_MEMBER_TIMEOUT_S: Final = 2
_MEMBER_REPLY: Final = TypeAdapter(NodeLearning)

_T = TypeVar("_T")

router = Router("prediction_invalid")


class Forget(RequestModel):
    """Learned data to delete. Give one of the two fields."""

    url_prefix: str = Field(
        "", description="URL prefix such as `http://HOST/PATH`; applies to all nodes"
    )
    client: str = Field("", description="Client IP address; applies to this node")


@router.route(
    "POST",
    "/api/v1/patterns",
    Access.READ,
    code="patterns_invalid",
    errors={409: "The KV store is disabled"},
)
async def list_patterns(
    services: Services,
    count: Annotated[
        int, Query(ge=1, le=PATTERNS_MAX, description="Number of sessions")
    ] = PATTERNS_DEFAULT,
    skip: Annotated[
        int, Query(ge=0, le=PATTERNS_SKIP_MAX, description="Number of newest sessions to skip")
    ] = 0,
) -> Json[Patterns]:
    """List the most recent stored access patterns, newest last."""
    if services.cluster.shared is None:
        text = (
            "access patterns are not available: they are kept in the KV store, which is disabled "
            "on this node"
        )
        raise ApiError(409, text, "patterns_off")
    return Json(await services.cluster.shared.describe_patterns(count, skip))


@router.route("GET", "/api/v1/prediction", Access.PUBLIC)
async def get_prediction(services: Services) -> Json[Prediction]:
    """Get prefetch results and the remaining prefetch budgets."""
    return Json(services.edge.describe_prediction() or {"enabled": False})


@router.route("GET", "/api/v1/learning", Access.READ)
async def get_learning(
    services: Services,
    node: Node = 0,
    start: Annotated[str, Query(max_length=2_048, description="URL of the first page")] = "",
) -> Json[LearningReport]:
    """Get each member's navigation paths, recent GPT-2 predictions and PPO results."""
    read = partial(query_learning, services.identity.id, services.edge, services.policy)
    query = MemberQuery(LEARNING_PATH, read, {"start": start}, _MEMBER_TIMEOUT_S)
    report: LearningReport = {"nodes": [], "gaps": []}
    for member, (reply, error) in (await query_members(services, query, node)).items():
        try:
            report["nodes"].append(_MEMBER_REPLY.validate_python(reply))
        except ValidationError:
            error = error or "its reply has an unknown format"
            report["gaps"].append({"node": member, "error": error})
    return Json(report)


@router.route("POST", "/api/v1/prediction/next", Access.READ, errors=_ERRORS)
async def list_successors(body: ExplainRequest, services: Services) -> Json[Successors]:
    """List the URLs that clients request after a given URL."""
    query, prediction = body.to_query(), _require_enabled(services.edge.prediction)
    return await _respond(prediction.describe_successors(query))


@router.route("POST", "/api/v1/prediction/forget", Access.OPERATE, errors=_ERRORS)
async def forget(body: Forget, services: Services) -> Json[Forgotten]:
    """Delete what the predictor has learned about a URL prefix or a client."""
    if body.client and not body.url_prefix:
        return await _respond(_require_enabled(services.edge.prediction).forget_client(body.client))
    if body.client or not body.url_prefix.startswith(("http://", "https://")):
        raise ApiError(
            400,
            "invalid request body: expected either `client` (an IP address) or `url_prefix` "
            "(starting with http:// or https://)",
        )
    if "*" in (prefix := body.url_prefix.removesuffix("*")):
        raise ApiError(400, f"invalid `url_prefix` `{prefix}`: `*` is supported only at the end")
    prefix = quote(prefix, safe=string.punctuation)  # Cache keys are percent-encoded.
    if services.models is not None and services.models.erasure is not None:
        return await _respond(services.models.erasure.forget_urls(prefix))
    return await _respond(_require_enabled(services.edge.prediction).forget_urls(prefix))


def _require_enabled(value: _T | None) -> _T:
    if value is None:
        raise ApiError(409, _OFF, "prediction_off")
    return value


async def _respond(result: Awaitable[_T | None]) -> Json[_T]:
    try:
        return Json(_require_enabled(await result))
    except ExplainInvalid as error:
        raise ApiError(400, error.message) from error
