"""Default and documented limits admit a page load, and recipes leave an API's cookies alone."""

from __future__ import annotations

import re

import pytest

from neuro.config.sites.recipes import RECIPES
from tests.support.edge import run_edge
from tests.support.repository import ROOT
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import read_site

PAGE_REQUESTS = 250


async def count_admitted(origin: ScriptedOrigin, rules: str, method: bytes, count: int) -> int:
    origin.gives(b"/a", b"", b"Cache-Control: max-age=600")
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        client = await edge.connect()
        for _ in range(count):
            client.send(method, b"/a")
        statuses = [(await client.read()).status for _ in range(count)]
        client.close()
    return statuses.count(200)


@pytest.mark.parametrize(
    "rules",
    [
        'limits.client_rate = "50/s"',
        'limits.client_rate = "60/m"',
        'limits.site_rate = "10/s"',
        'rate_limit = [{ rate = "1/s" }]',
        'rate_limit = [{ path = ["/a*"], methods = ["GET"], rate = "600/m" }]',
        'client = [{ networks = ["127.0.0.1"], action = "throttle", rate = "10/s" }]',
    ],
)
async def test_default_burst_admits_a_page_load(origin: ScriptedOrigin, rules: str) -> None:
    assert await count_admitted(origin, rules, b"GET", PAGE_REQUESTS) == PAGE_REQUESTS


@pytest.mark.parametrize(
    ("rules", "admitted"),
    [
        ('limits.client_rate = "1/h"', 300),
        ('limits = { client_rate = "1/h", client_burst = 2 }', 2),
        ('rate_limit = [{ path = ["/a"], rate = "5/h" }]', 5),
        ('rate_limit = [{ methods = ["POST"], rate = "5/h" }]', 5),
    ],
)
async def test_burst_is_limited(origin: ScriptedOrigin, rules: str, admitted: int) -> None:
    assert await count_admitted(origin, rules, b"POST", admitted + 5) == admitted


def test_no_example_sets_a_site_limit_below_a_page_load() -> None:
    for file in (ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("packaging/**/*.toml")):
        found = re.findall(r"(?:client|site)_(?:burst|in_flight_max) = (\d+)", file.read_text())
        assert all(int(count) >= PAGE_REQUESTS for count in found), file


@pytest.mark.parametrize("name", RECIPES)
async def test_recipe_forwards_the_credentials_of_api_requests(
    origin: ScriptedOrigin, name: str
) -> None:
    origin_tables = r"\[+site\.(route|bucket)\].*?\n\n"
    rules = re.sub(origin_tables, "", RECIPES[name].rules, flags=re.DOTALL)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for method, path in ((b"GET", b"/api/me"), (b"DELETE", b"/api/videos/1.mp4")):
            origin.gives(path, b"")
            await edge.request(method, path, b"Cookie: sid=1", b"Authorization: Bearer 1")
            request = origin.requests.pop()
            assert request.get(b"cookie") and request.get(b"authorization"), path
