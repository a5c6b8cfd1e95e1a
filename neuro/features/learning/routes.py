"""Admin endpoints for predictions, access patterns, policies and deleting learned data."""

import asyncio
import string
from collections import deque
from collections.abc import Awaitable, Iterable
from datetime import UTC, datetime
from itertools import chain, islice
from typing import Annotated, Final
from urllib.parse import quote

from fastapi import Query
from pydantic import Field

from neuro.cluster.metadata.access_patterns import TICKS_PER_S, AccessPattern
from neuro.edge.api.member_reports import collect_reports
from neuro.edge.api.parameters import ExplainRequest, Node
from neuro.edge.api.routing import Access, ApiError, Json, RequestModel, Router, Services
from neuro.engine.explain_query import ExplainInvalid
from neuro.features.learning.feature import PredictionFeature
from neuro.features.learning.status.policy import Policy
from neuro.features.learning.status.prediction import (
    Forgotten,
    Pattern,
    Patterns,
    Prediction,
    Successors,
)
from neuro.features.learning.status.report import LearningReport
from neuro.features.learning.training_feature import READ_LEARNING, TrainingFeature

PATTERNS_DEFAULT: Final = 20
PATTERNS_MAX: Final = 1_000
"""The most client sessions that one response of the admin API lists, which keeps it at a few
megabytes of JSON.
"""
PATTERNS_SKIP_MAX: Final = 1_000_000
"""The most client sessions that a request to the admin API may skip when it pages through them. It
is larger than the number of sessions that nodes store.
"""
_OFF: Final = "next-request prediction is disabled on this node; check the `[prediction]` settings"
_ERRORS: Final = {409: "Prediction is disabled"}


router = Router("prediction_invalid")


class Forget(RequestModel):
    """A request to delete what next-page prediction has learned, either about the URLs with a
    prefix or from one client. Give exactly one of the two fields.
    """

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
    """List the most recent access patterns, newest last.

    An access pattern is one anonymized browsing session. The cluster stores them as training data
    for next-page prediction.
    """
    if (plane := services.features[TrainingFeature].plane) is None:
        text = (
            "access patterns are not available: they are kept in the KV store, which is disabled "
            "on this node"
        )
        raise ApiError(409, text, "patterns_off")
    batches = plane.patterns.recent()
    return Json({"sessions": await asyncio.to_thread(_read_newest, batches, count, skip)})


@router.route("GET", "/api/v1/prediction", Access.READ)
async def get_prediction(services: Services) -> Json[Prediction]:
    """Get this node's prefetch results, and the origin time that prefetches may still use."""
    return Json(services.features[TrainingFeature].describe_prediction())


@router.route("GET", "/api/v1/learning", Access.READ)
async def get_learning(
    services: Services,
    node: Node = 0,
    start: Annotated[str, Query(max_length=2_048, description="URL of the first page")] = "",
) -> Json[LearningReport]:
    """Get each node's common click paths, next-page predictions and learned policies.

    The predictions are GPT-2's most recent ones. For each caching policy that is trained with PPO,
    the report has the waiting time that it saved.
    """
    nodes, gaps = await collect_reports(services, READ_LEARNING, start, node)
    return Json({"nodes": nodes, "gaps": gaps})


@router.route("POST", "/api/v1/prediction/next", Access.READ, errors=_ERRORS)
async def list_successors(body: ExplainRequest, services: Services) -> Json[Successors]:
    """List the URLs that clients have requested next after a given URL."""
    query = body.to_query()
    pipeline = _require_enabled(services.features[PredictionFeature].pipeline)
    return await _respond(pipeline.describe_successors(query))


@router.route("POST", "/api/v1/prediction/forget", Access.OPERATE, errors=_ERRORS)
async def forget(body: Forget, services: Services) -> Json[Forgotten]:
    """Delete what next-page prediction has learned about a URL prefix or from a client."""
    if body.client and not body.url_prefix:
        pipeline = _require_enabled(services.features[PredictionFeature].pipeline)
        return await _respond(pipeline.forget_client(body.client))
    if body.client or not body.url_prefix.startswith(("http://", "https://")):
        raise ApiError(
            400,
            "invalid request body: expected either `client` (an IP address) or `url_prefix` "
            "(starting with http:// or https://)",
        )
    prefix = body.url_prefix.removesuffix("*")
    if "*" in prefix:
        raise ApiError(400, f"invalid `url_prefix` `{prefix}`: `*` is supported only at the end")
    prefix = quote(prefix, safe=string.punctuation)  # Cache keys are percent-encoded.
    erasure = _require_enabled(services.features[TrainingFeature].erasure)
    return await _respond(erasure.forget_urls(prefix))


@router.route("GET", "/api/v1/policy", Access.READ, code="invalid")
async def get_policy(services: Services) -> Json[Policy]:
    """Get what the cache is optimized for, and the results of its caching policies.

    These are the policies that the node learns, and the staleness budgets, which let it serve
    expired responses while few of them turn out to be outdated.
    """
    return Json(services.features[TrainingFeature].describe_policy())


def _read_newest(
    batches: Iterable[tuple[AccessPattern, ...]], count: int, skip: int
) -> list[Pattern]:
    newest = deque(chain.from_iterable(batches), maxlen=count + skip)
    shown = islice(newest, max(0, len(newest) - skip))
    return [_describe_pattern(pattern) for pattern in shown]


def _describe_pattern(pattern: AccessPattern) -> Pattern:
    started = datetime.fromtimestamp(pattern.started_s, UTC)
    return {
        "client": pattern.client_id.hex(),
        "started_at": started.isoformat().replace("+00:00", "Z"),
        "steps": [
            {"after_s": time / TICKS_PER_S, "url": url.decode("latin-1")}
            for url, time in zip(pattern.urls, pattern.times, strict=True)
        ],
    }


def _require_enabled[T](value: T | None) -> T:
    if value is None:
        raise ApiError(409, _OFF, "prediction_off")
    return value


async def _respond[T](result: Awaitable[T | None]) -> Json[T]:
    try:
        return Json(_require_enabled(await result))
    except ExplainInvalid as error:
        raise ApiError(400, error.message) from error
