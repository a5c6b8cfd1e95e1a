"""Admin API endpoints that report page views and background checks, and that warm the cache."""

from functools import partial
from itertools import chain, islice
from math import inf

from pydantic import Field

from neuro.edge.api.member_reports import collect_reports
from neuro.edge.api.parameters import Node, Site
from neuro.edge.api.routing import Access, ApiError, Json, RequestModel, Router, Services
from neuro.engine.cache.key import with_scheme
from neuro.engine.explain_query import ExplainInvalid, ExplainQuery, parse_explain_query
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.features.freshness.feature import READ_PAGE_VIEWS, FreshnessFeature
from neuro.features.freshness.rules.pages import LISTED_MAX
from neuro.features.freshness.sending.warming import (
    Explainer,
    describe_pause,
    download_file,
    warm_url,
)
from neuro.features.freshness.sitemaps.sitemap import SitemapReader
from neuro.features.freshness.status import (
    PageViewReport,
    SitemapPages,
    WarmResult,
    sum_by_site,
)

router = Router("warm_invalid")


@router.route("GET", "/api/v1/page-views", Access.READ, code="invalid")
async def get_page_views(
    services: Services, site: Site = "", node: Node = 0
) -> Json[PageViewReport]:
    """Get each site's page view statistics and the state of its background checks.

    The statistics show how many views did not wait for the origin, and how many got an outdated
    page. Background checks are the node's own origin requests that look for changed pages.
    """
    nodes, gaps = await collect_reports(services, READ_PAGE_VIEWS, site, node)
    rows = chain.from_iterable(each["sites"] for each in nodes)
    return Json({"sites": sum_by_site(rows), "gaps": gaps})


class WarmRequest(RequestModel):
    """A request to warm the cache. It names the URL to fetch, or any URL of the site whose pages
    are to be listed.
    """

    url: str = Field(description="Absolute URL of one of the node's sites")

    def to_query(self) -> ExplainQuery:
        """Convert the URL to be warmed into a request without cookies or credentials. Raises
        `ApiError` with status 400 if the URL is invalid.
        """
        try:
            return parse_explain_query(self.url, client=ANONYMOUS_ADDRESS)
        except ExplainInvalid as error:
            raise ApiError(400, error.message) from error


@router.route("POST", "/api/v1/warm", Access.PURGE)
async def warm(body: WarmRequest, services: Services) -> Json[WarmResult]:
    """Fetch a URL into the cache unless it is fresh, and wait up to 60 s for the result."""
    feature = services.features[FreshnessFeature]
    explainer = services.features[Explainer]
    return Json(await warm_url(body.to_query(), explainer, feature.fetcher, feature.sender))


@router.route("POST", "/api/v1/warm/pages", Access.PURGE)
async def list_pages_to_warm(body: WarmRequest, services: Services) -> Json[SitemapPages]:
    """List the pages to fetch in order to warm the cache for a whole site.

    The node downloads the sitemap of the URL's site from the origin. It does not fetch the pages.
    """
    query = body.to_query()
    feature = services.features[FreshnessFeature]
    if (site := services.edge.sites.find(query.authority)) is None:
        raise ApiError(400, "no site of this node has this URL")
    base = query.scheme + b"://" + query.authority
    if pause_s := feature.sender.find_pause_s(base + b"/"):
        raise ApiError(400, describe_pause(pause_s))
    download = partial(download_file, feature.fetcher, feature.sender)
    reader = SitemapReader(site, base, feature.parser, download)
    sitemap = await reader.read(is_complete=True, time_s_max=inf)
    # HTTP and HTTPS may share a cache key, so the keys get the scheme of the operator's URL.
    pages = [with_scheme(key, query.scheme) for key in islice(sitemap.pages, LISTED_MAX)]
    distinct_urls = dict.fromkeys([base + b"/", *pages])
    detail = sitemap.detail
    if len(sitemap.pages) > LISTED_MAX:
        detail += f" To warm more than {LISTED_MAX:,}, use `neurocache ctl warm --sitemap`."
    elif not sitemap.pages:
        detail += " Without a sitemap, only the front page is warmed."
    return Json({"urls": [url.decode() for url in distinct_urls], "detail": detail})
