"""Visitors that view pages and request their speculation rules, and a site for them."""

from __future__ import annotations

import contextlib
import json
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import httpx

from tests.support.edge import Edge
from tests.support.http_client import make_http_client
from tests.support.prefetch import CHROMIUM

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

PAGE = (b"Content-Type: text/html", b"Cache-Control: max-age=600")
SITE = "predictive_delivery = true\n"


class Browser:
    """A client with one connection."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self.client = client

    async def view(self, *paths: str) -> list[str]:
        """View the pages, and return those that the rules of the last one prefetch at once."""
        rules = []
        for path in paths:
            assert (await self.client.get(path)).status_code == 200
            response = await self.client.get("/.well-known/neurocache/next/" + quote(path, ""))
            rules = json.loads(response.text)["prefetch"]
        by_eagerness = {each["eagerness"]: each["urls"] for each in rules}
        return list(by_eagerness.get("immediate", ()))


@contextlib.asynccontextmanager
async def open_browser(
    edge: Edge, address: int, *, has_http2: bool = True, **headers: str
) -> AsyncIterator[Browser]:
    transport = httpx.AsyncHTTPTransport(
        verify=False, http1=not has_http2, http2=has_http2, local_address=f"127.0.1.{address}"
    )
    headers = {"Host": "site.test", "User-Agent": CHROMIUM} | {
        name.replace("_", "-"): value for name, value in headers.items()
    }
    url = f"http://127.0.0.1:{edge.service.port}"
    async with make_http_client(transport=transport, base_url=url, headers=headers) as client:
        yield Browser(client)


async def view(edge: Edge, address: int, *paths: str, **options: Any) -> list[str]:
    async with open_browser(edge, address, **options) as browser:
        return await browser.view(*paths)
