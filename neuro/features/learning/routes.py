"""Admin endpoints for predictions, access patterns, policies, warming and deleting learned data."""

import asyncio
import string
from collections import deque
from collections.abc import Awaitable, Iterable
from contextlib import nullcontext
from datetime import UTC, datetime
from itertools import chain, islice
from typing import Annotated, Final, TypeVar
from urllib.parse import quote

from fastapi import Query
from pydantic import Field, TypeAdapter, ValidationError

from neuro.cluster.metadata.access_patterns import TICKS_PER_S, AccessPattern
from neuro.edge.api.parameters import ExplainRequest, Node, Site
from neuro.edge.api.routing import Access, ApiError, Json, RequestModel, Router, Services
from neuro.engine.cache.key import with_scheme
from neuro.engine.explain_query import ExplainInvalid, ExplainQuery, parse_explain_query
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.features.freshness.sitemap import Permit, SitemapReader
from neuro.features.learning.actions.warming import Explainer, warm_url
from neuro.features.learning.feature import PredictionFeature
from neuro.features.learning.status.page_views import NodePageViews, PageViewReport, sum_by_site
from neuro.features.learning.status.policy import Policy
from neuro.features.learning.status.prediction import (
    Forgotten,
    Pattern,
    Patterns,
    Prediction,
    SitemapPages,
    Successors,
    WarmResult,
)
from neuro.features.learning.status.report import LearningReport, NodeLearning
from neuro.features.learning.training_feature import LEARNING_PATH, PAGE_VIEWS_PATH, TrainingFeature
from neuro.telemetry.schemas.request_history import HistoryGap
from neuro.util.deadlines import scale_deadline

PATTERNS_DEFAULT: Final = 20
PATTERNS_MAX: Final = 1_000
"""Maximum sessions per response: at most a few megabytes of JSON."""
PATTERNS_SKIP_MAX: Final = 1_000_000
"""Upper bound of the `skip` parameter, larger than the number of sessions that nodes store."""
_OFF: Final = (
    "next-request prediction is disabled on this node; see docs/guides/prefetch/prediction.md"
)
_ERRORS: Final = {409: "Prediction is disabled"}
_WARM_PAGES_MAX: Final = 5_000
_MEMBER_TIMEOUT_S: Final = scale_deadline(2)
_LEARNING_REPLY: Final = TypeAdapter(NodeLearning)
_PAGE_VIEWS_REPLY: Final = TypeAdapter(NodePageViews)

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
    if (plane := services.features[TrainingFeature].plane) is None:
        text = (
            "access patterns are not available: they are kept in the KV store, which is disabled "
            "on this node"
        )
        raise ApiError(409, text, "patterns_off")
    batches = plane.patterns.recent()
    return Json({"sessions": await asyncio.to_thread(_read_newest, batches, count, skip)})


@router.route("GET", "/api/v1/prediction", Access.PUBLIC)
async def get_prediction(services: Services) -> Json[Prediction]:
    """Get prefetch results and the remaining prefetch budgets."""
    return Json(services.features[TrainingFeature].describe_prediction())


@router.route("GET", "/api/v1/learning", Access.READ)
async def get_learning(
    services: Services,
    node: Node = 0,
    start: Annotated[str, Query(max_length=2_048, description="URL of the first page")] = "",
) -> Json[LearningReport]:
    """Get each member's navigation paths, recent GPT-2 predictions and PPO results."""
    nodes, gaps = await _query(services, node, LEARNING_PATH, {"start": start}, _LEARNING_REPLY)
    return Json({"nodes": nodes, "gaps": gaps})


@router.route("GET", "/api/v1/page-views", Access.READ)
async def get_page_views(
    services: Services, site: Site = "", node: Node = 0
) -> Json[PageViewReport]:
    """Get each site's page views without a wait, its outdated ones and its background checks."""
    nodes, gaps = await _query(services, node, PAGE_VIEWS_PATH, {"site": site}, _PAGE_VIEWS_REPLY)
    rows = chain.from_iterable(each["sites"] for each in nodes)
    return Json({"sites": sum_by_site(rows), "gaps": gaps})


@router.route("POST", "/api/v1/prediction/next", Access.READ, errors=_ERRORS)
async def list_successors(body: ExplainRequest, services: Services) -> Json[Successors]:
    """List the URLs that clients request after a given URL."""
    query = body.to_query()
    pipeline = _require_enabled(services.features[PredictionFeature].pipeline)
    return await _respond(pipeline.describe_successors(query))


@router.route("POST", "/api/v1/prediction/forget", Access.OPERATE, errors=_ERRORS)
async def forget(body: Forget, services: Services) -> Json[Forgotten]:
    """Delete what the predictor has learned about a URL prefix or a client."""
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


@router.route("GET", "/api/v1/policy", Access.PUBLIC, code="invalid")
async def get_policy(services: Services) -> Json[Policy]:
    """Get the goal, the staleness budgets and the learned policies."""
    return Json(services.features[TrainingFeature].describe_policy())


class WarmRequest(RequestModel):
    """The URL to fetch into the cache."""

    url: str = Field(description="Absolute URL of one of the node's sites")

    def to_query(self) -> ExplainQuery:
        """Return an anonymous request for the URL, or raise `ApiError`."""
        try:
            return parse_explain_query(self.url, client=ANONYMOUS_ADDRESS)
        except ExplainInvalid as error:
            raise ApiError(400, error.message) from error


@router.route("POST", "/api/v1/warm", Access.PURGE, code="warm_invalid")
async def warm(body: WarmRequest, services: Services) -> Json[WarmResult]:
    """Fetch a URL into the cache unless it is fresh, and wait up to 60 s for the result."""
    fetcher = services.features[PredictionFeature].make_fetcher(())
    return Json(await warm_url(body.to_query(), services.features[Explainer], fetcher))


@router.route("POST", "/api/v1/warm/pages", Access.PURGE, code="warm_invalid")
async def list_pages_to_warm(body: WarmRequest, services: Services) -> Json[SitemapPages]:
    """Read the sitemap of a URL's site from its origin, as the background checks do."""
    query = body.to_query()
    feature = services.features[PredictionFeature]
    if (site := services.edge.sites.find(query.authority)) is None:
        raise ApiError(400, "no site of this node has this URL")
    base = query.scheme + b"://" + query.authority
    reader = SitemapReader(feature.make_fetcher(()), feature.parser)
    sitemap = await reader.read(site, base, lambda: nullcontext(Permit()))
    # Both schemes may share a cache key.
    pages = [with_scheme(key, query.scheme) for key in islice(sitemap.pages, _WARM_PAGES_MAX)]
    distinct_urls = dict.fromkeys([base + b"/", *pages])
    detail = sitemap.detail
    if len(sitemap.pages) > _WARM_PAGES_MAX:
        detail += f" To warm more than {_WARM_PAGES_MAX:,}, use `neurocache ctl warm --sitemap`."
    elif not sitemap.pages:
        detail += " Without a sitemap, only the front page is warmed."
    return Json({"urls": [url.decode() for url in distinct_urls], "detail": detail})


async def _query(
    services: Services, node: int, path: bytes, parameters: dict[str, str], schema: TypeAdapter[_T]
) -> tuple[list[_T], list[HistoryGap]]:
    """Return the valid replies of the members, and the members without one."""
    replies = await services.members.query(path, parameters, _MEMBER_TIMEOUT_S, node)
    valid: list[_T] = []
    gaps: list[HistoryGap] = []
    for member, (reply, error) in replies.items():
        try:
            valid.append(schema.validate_python(reply))
        except ValidationError:
            gaps.append({"node": member, "error": error or "its reply has an unknown format"})
    return valid, gaps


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


def _require_enabled(value: _T | None) -> _T:
    if value is None:
        raise ApiError(409, _OFF, "prediction_off")
    return value


async def _respond(result: Awaitable[_T | None]) -> Json[_T]:
    try:
        return Json(_require_enabled(await result))
    except ExplainInvalid as error:
        raise ApiError(400, error.message) from error
