"""Read-only admin endpoints for traffic analytics, sites, settings, objects and slab pages."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation, Parameter
from neuro.admin.authorization import error_response
from neuro.admin.schemas.cache_inspection_and_purge import ObjectList, SlabPages
from neuro.admin.schemas.stats import Analytics, Settings, Site, SiteList, Top
from neuro.telemetry.site_rollups import SPANS

if TYPE_CHECKING:
    from collections.abc import Iterator

TOP_COUNT: Final = 20
TOP_CACHE_TTL_S: Final = 1.0
"""How long the top URLs response is cached, so that many open dashboards share one computation."""
SEARCH_LENGTH_MAX: Final = 1_024
SITES_LISTED_MAX: Final = 1_000
SLAB_PAGES_DEFAULT: Final = 4_096
SLAB_PAGES_MAX: Final = 16_384
"""Maximum slab pages per response: about 300 kB of JSON, generated in a few milliseconds."""
_PAGE_MAX: Final = 999_999_999
_SITE: Final = Parameter("site", "Site name; empty for all sites", "", maximum=SEARCH_LENGTH_MAX)


class InspectionView(Protocol):
    """The node interface for inspecting traffic, settings and cache contents."""

    def describe_top(self, count: int, site: str) -> dict[str, Any]:
        """Return the `count` most requested URLs and hosts of a site; an empty `site` means all."""
        ...

    def describe_site(self, name: str) -> dict[str, Any] | None:
        """Return the hosts and origins of the named site, or None if it does not exist."""
        ...

    def list_sites(self, count: int) -> dict[str, Any]:
        """Return the hosts and origins of the first `count` sites."""
        ...

    async def describe_analytics(self, span: str, site: str, node: int) -> dict[str, Any]:
        """Return request, byte and cache hit statistics for a period that ends now.

        Args:
            span: Length of the period: `hour`, `day`, `month` or `year`.
            site: Site name; empty for all sites.
            node: Node ID; 0 for the whole cluster.
        """
        ...

    def describe_settings(self) -> dict[str, Any]:
        """Return the active configuration values, each with its source."""
        ...

    async def search_objects(self, text: str, site: str) -> dict[str, Any]:
        """Return the largest cached objects whose URL contains `text`, optionally by site."""
        ...

    def describe_slab_pages(self, first: int, count: int) -> dict[str, Any]:
        """Return how full `count` pages of the cache's slab allocator are, from page `first` on."""
        ...


def list_site_operations(view: InspectionView) -> Iterator[Operation]:
    """Yield the admin API operations for traffic analytics and site details."""
    spans = ", ".join(f"`{span}`" for span in SPANS)

    async def show(call: Call) -> Response:
        return JSONResponse(await view.describe_analytics(**call.values))

    async def show_site(call: Call) -> Response:
        name = call.values["name"]
        if (found := view.describe_site(name)) is None:
            return error_response(404, "no_site", f"site `{name}` does not exist on this node")
        return JSONResponse(found)

    async def list_sites(_: Call) -> Response:
        return JSONResponse(view.list_sites(SITES_LISTED_MAX))

    yield Operation(
        path="/api/v1/analytics",
        text="Get the traffic of the cluster by site, by node and over time",
        run=show,
        access=Access.READ,
        code="analytics_invalid",
        parameters=(
            Parameter(
                "span", f"Period to report, ending now: {spans}", "hour", choices=tuple(SPANS)
            ),
            _SITE,
            Parameter("node", "Node ID; 0 for all nodes", 0, maximum=_PAGE_MAX),
        ),
        response_type=Analytics,
    )
    yield Operation(
        path="/api/v1/sites",
        text=f"List the first {SITES_LISTED_MAX:,} sites with their hosts and origins",
        run=list_sites,
        access=Access.READ,
        response_type=SiteList,
    )
    yield Operation(
        path="/api/v1/site",
        text="Get the hosts and origins of a site",
        run=show_site,
        access=Access.READ,
        code="site_invalid",
        parameters=(
            Parameter(
                "name", "Site name, as in `/api/v1/analytics`", "", maximum=SEARCH_LENGTH_MAX
            ),
        ),
        response_type=Site,
        errors={404: "Site not found"},
    )


def list_inspection_operations(view: InspectionView) -> Iterator[Operation]:
    """Yield the admin API operations for top URLs, settings, object search and slab pages."""
    search_lock = asyncio.Lock()  # Only one search scans the cache at a time.

    rankings: dict[str, bytes] = {}

    async def show_top(call: Call) -> Response:
        site = call.values["site"]
        if site not in rankings:
            rankings[site] = bytes(JSONResponse(view.describe_top(TOP_COUNT, site)).body)
            asyncio.get_running_loop().call_later(TOP_CACHE_TTL_S, rankings.pop, site)
        return Response(rankings[site], media_type="application/json")

    async def show_settings(_: Call) -> Response:
        return JSONResponse(view.describe_settings())

    async def search(call: Call) -> Response:
        async with search_lock:
            return JSONResponse(
                await view.search_objects(call.values["contains"], call.values["site"])
            )

    async def show_pages(call: Call) -> Response:
        return JSONResponse(view.describe_slab_pages(call.values["first"], call.values["count"]))

    yield Operation(
        path="/api/v1/top",
        text="List the most requested URLs and hosts of the last minutes",
        run=show_top,
        access=Access.READ,
        code="top_invalid",
        parameters=(_SITE,),
        response_type=Top,
    )
    yield Operation(
        path="/api/v1/settings",
        text="List the active settings with their sources, descriptions and whether a reload "
        "can change them",
        run=show_settings,
        access=Access.READ,
        response_type=Settings,
    )
    yield Operation(
        path="/api/v1/objects",
        text="Search cached objects by URL. At most 500,000 objects are scanned",
        run=search,
        access=Access.READ,
        code="search_invalid",
        parameters=(
            Parameter(
                "contains",
                "Substring of the URL; empty for all objects",
                "",
                maximum=SEARCH_LENGTH_MAX,
            ),
            _SITE,
        ),
        response_type=ObjectList,
    )
    yield Operation(
        path="/api/v1/slab/pages",
        text="Get the occupancy of slab pages",
        run=show_pages,
        code="pages_invalid",
        parameters=(
            Parameter("first", "Index of the first page", 0, maximum=_PAGE_MAX),
            Parameter("count", "Number of pages", SLAB_PAGES_DEFAULT, 1, SLAB_PAGES_MAX),
        ),
        response_type=SlabPages,
    )
