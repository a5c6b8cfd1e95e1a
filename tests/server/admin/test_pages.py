"""The admin server serves the built dashboard and the OpenAPI schema."""

from __future__ import annotations

import gzip
import re
from typing import TYPE_CHECKING, get_args

import httpx
import pytest
from starlette.applications import Starlette

from generators import admin_api
from neuro.cli import admin_endpoints
from neuro.server.admin import static_files
from tests.support.http_client import make_http_client

if TYPE_CHECKING:
    from tests.support.admin_node import Admin

SCRIPT_BYTES_MAX = 250_000
HINT = "run: make generate"


async def test_dashboard_loads_no_external_resources(admin: Admin) -> None:
    page = await admin.get("/")
    assert "<title>NeuroCache</title>" in page.text
    assert not re.search(r"https?://|<style| style=|<script>", page.text)
    assert page.headers["cache-control"] == "no-cache"
    policy = page.headers["content-security-policy"]
    assert "default-src 'none'; script-src 'self'; style-src 'self';" in policy
    assert "unsafe" not in policy
    files = re.findall(r'(?:src|href)="\./(assets/[^"]+)"', page.text)
    assert len(files) >= 2
    for file in files:
        response = await admin.get(f"/{file}")
        assert response.status_code == 200
        assert "immutable" in response.headers["cache-control"]


async def test_a_dashboard_that_is_built_after_the_start_appears(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(static_files, "_BUILD_COMPLETE_MARKER", "not-written-yet")
    transport = httpx.ASGITransport(Starlette(routes=static_files.make_static_routes()))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        page = await client.get("/")
        assert ("not built yet" in page.text, page.headers["cache-control"]) == (True, "no-store")
        monkeypatch.undo()
        assert "assets/" in (await client.get("/")).text
        assert (await client.get("/assets/none.js")).status_code == 404


async def test_scripts_are_compressed_if_the_client_accepts_it(admin: Admin) -> None:
    page = await admin.get("/")
    sizes = []
    for file in re.findall(r'src="\./(assets/[^"]+\.js)"', page.text):
        async with (
            make_http_client() as client,
            client.stream(
                "GET", f"{admin.url}/{file}", headers={"accept-encoding": "gzip"}
            ) as response,
        ):
            assert response.headers["content-encoding"] == "gzip"
            packed = b"".join([block async for block in response.aiter_raw()])
        plain = await admin.get(f"/{file}", **{"accept-encoding": "identity"})
        assert gzip.decompress(packed) == plain.content
        sizes.append(len(packed))
    assert 0 < sum(sizes) < SCRIPT_BYTES_MAX


# -- Files generated from the OpenAPI schema are up to date.


@pytest.mark.slow
def test_the_dashboards_types_and_the_manual_are_up_to_date() -> None:
    assert admin_api.TYPES.read_text(encoding="utf-8") == admin_api.render_types(), HINT
    page = admin_api.PAGE.read_text(encoding="utf-8")
    assert page == admin_api.render_page(page), HINT


@pytest.mark.slow
async def test_a_node_describes_every_path_that_it_serves(admin: Admin) -> None:
    document = (await admin.get("/api/v1/openapi.json")).json()
    assert document["openapi"].startswith("3.1")
    assert set(document["paths"]["/api/v1/session"]) == {"get", "post"}
    assert set(document["paths"]) == {each.path for each in admin_api.describe_api()[0]}


@pytest.mark.slow
def test_cli_expects_the_response_types_that_the_endpoints_declare() -> None:
    declared = {
        (route.path, f"Endpoint[{body if get_args(body) else body.__name__}]")
        for route in admin_api.describe_api()[0]
        for body in get_args(route.endpoint.__annotations__["return"])
    }
    expected = admin_endpoints.__annotations__.items()
    assert expected
    assert {(getattr(admin_endpoints, name).path, hint) for name, hint in expected} <= declared
