"""Admin endpoints behind the dashboard's site forms: their schema, and the test of an origin."""

import asyncio
import contextlib
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

from pydantic import Field

from neuro.config.directories import collect_directories, restrict_socket
from neuro.config.sites.json_schema import describe_table
from neuro.config.sites.recipe_detection import BODY_BYTES_MAX, suggest_recipe
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import HOST_PATTERN, ORIGIN
from neuro.edge.api.routing import Access, ApiError, Json, RequestModel, Router, Services
from neuro.edge.origins.client import UpstreamResponse, serialize_request
from neuro.edge.origins.pool import OriginPool
from neuro.engine.settings import OriginSettings
from neuro.errors import UnitError, UpstreamError
from neuro.features.rollout.status import OriginTest, SiteSchema

TEST_TIMEOUT_S: Final = 15
"""Half the time for which the dashboard waits."""
_SUGGESTION_TIMEOUT_S: Final = 5
"""For the body or a redirect. The test succeeds without them."""
_HEADER_LENGTH_MAX: Final = 300

router = Router()


class OriginTestRequest(RequestModel):
    """The origin and the host name of a site that is about to be added."""

    origin: str
    host: str = Field("*", description="Sent as `Host` if the site would forward it")


@router.route("GET", "/api/v1/config/schema", Access.READ)
async def get_site_schema(services: Services) -> Json[SiteSchema]:
    """Get the JSON Schema of a site, and the directories that it may serve."""
    config = services.reloader.loaded.config
    return Json(
        {
            "site": describe_table(SiteConfig),
            "directories": [*map(str, config.node.directories)],
            "has_prediction": config.prediction.enabled,
        }
    )


@router.route("POST", "/api/v1/config/origin-test", Access.OPERATE)
async def check_origin(body: OriginTestRequest, services: Services) -> Json[OriginTest]:
    """Connect to an origin from this node as a rollout does, request `/`, and suggest a recipe."""
    try:
        host, entry = HOST_PATTERN.parse(body.host), ORIGIN.parse_toml(body.origin)
    except UnitError as error:
        raise ApiError(400, error.message) from error
    config = services.reloader.loaded.config
    sites = (*config.sites, SiteConfig(hosts=(host,), origins=(entry,)))
    directories = await asyncio.to_thread(collect_directories, replace(config, sites=sites))
    directory, socket = directories.get((entry.url, "")), restrict_socket(config, entry.url)
    if (local := directory or socket) and (reason := await asyncio.to_thread(local.find_error)):
        raise ApiError(400, reason)
    settings = OriginSettings(entry.url, directory=directory, socket=socket)
    deadline_s = asyncio.get_running_loop().time() + TEST_TIMEOUT_S
    with services.edge.open_pool(settings) as pool:
        try:
            async with asyncio.timeout_at(deadline_s):
                if not (failure := await pool.probe()):
                    return Json(await _request_front_page(pool, host, deadline_s))
        except UpstreamError as error:
            failure = error.message
        except TimeoutError:
            failure = f"origin {entry.url} did not respond within {TEST_TIMEOUT_S} s"
    return Json({"error": failure, "response": None})


async def _request_front_page(pool: OriginPool, host: str, deadline_s: float) -> OriginTest:
    is_forwarded = host != "*" and pool.settings.keeps_host(pass_host=None)
    authority = host.replace("*", "www").encode() if is_forwarded else pool.settings.authority
    headers = [(b"Host", authority), (b"User-Agent", b"NeuroCache"), (b"Accept", b"*/*")]
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    with pool.send(serialize_request(b"GET", b"/", headers)) as response:
        await response.wait_for_headers()
        first_byte_s = loop.time() - started_s
        recipe = suggest_recipe(response.status, response.headers)
        with contextlib.suppress(UpstreamError, TimeoutError, ValueError):
            # End before the whole test does.
            async with asyncio.timeout(min(_SUGGESTION_TIMEOUT_S, deadline_s - loop.time() - 1)):
                recipe = await _inspect(response)
                # MediaWiki and multilingual sites redirect to their front page.
                if not recipe and (target := _find_redirect(response, authority)):
                    with pool.send(serialize_request(b"GET", target, headers)) as page:
                        recipe = await _inspect(page)

    def read(name: bytes) -> str:
        return (response.headers.get(name) or b"")[:_HEADER_LENGTH_MAX].decode("latin-1")

    return {
        "error": "",
        "response": {
            "status": response.status,
            "first_byte_s": first_byte_s,
            "cache_control": read(b"cache-control"),
            "location": read(b"location"),
            "sets_cookie": bool(read(b"set-cookie")),
            "recipe": recipe,
        },
    }


async def _inspect(response: UpstreamResponse) -> str:
    await response.wait_for_headers()
    body = bytearray()
    while len(body) < BODY_BYTES_MAX and (piece := await response.read()):
        body += piece
    return suggest_recipe(response.status, response.headers, bytes(body))


def _find_redirect(response: UpstreamResponse, authority: bytes) -> bytes:
    """Return the target of a redirect to another page of the same host. Raises ValueError."""
    url = urlsplit(response.headers.get(b"location") or b"")
    target = url.path + (url.query and b"?" + url.query)
    is_same_host = url.hostname in (None, urlsplit(b"//" + authority).hostname)
    return target if is_same_host and target.startswith(b"/") and target != b"/" else b""
