"""A node takes no copy from its origin shield that precedes a write, a purge or a cutoff."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from neuro.engine.cache.purge_rule import parse_selector
from tests.edge.access.configured_edge import open_edge
from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH

AUTH = 'url = "{origin}/verify"'
SESSION = b"Cookie: session=1"


@contextlib.asynccontextmanager
async def open_shielded(
    directory: Path, origin: ScriptedOrigin, rules: str, shield_rules: str = ""
) -> AsyncIterator[Edge]:
    """Run a node and its shield. The origin responds with the body of the last PUT."""
    content = b"old"

    async def respond(request: OriginRequest) -> None:
        nonlocal content
        if request.method == b"PUT":
            content = await request.read_body()
        await request.respond(content, FRESH)

    origin.default = respond
    origin.gives(b"/verify", b"", b"X-User: alice")
    async with open_edge(directory, origin.url, shield_rules) as shield:
        url = f"http://127.0.0.1:{shield.service.port}"
        shielded = f'shield = ["{url}"]\n{rules.format(origin=origin.url)}'
        async with open_edge(directory, origin.url, shielded) as edge:
            yield edge


@pytest.mark.parametrize(
    ("rules", "header"),
    [
        ("", SESSION),
        ("", b"CDN-Loop: cloudflare; loops=1"),
        ("forward_auth = [{{" + AUTH + ', methods = ["PUT"]}}]', SESSION),
        (
            "forward_auth = [{{" + AUTH + ', cache = true}}]\nbypass = [{{cookies = ["session"]}}]',
            SESSION,
        ),
    ],
    ids=["plain", "behind a CDN", "protected method", "protected and bypassed"],
)
async def test_read_after_a_write_gets_the_new_content(
    origin: ScriptedOrigin, tmp_path: Path, rules: str, header: bytes
) -> None:
    async with open_shielded(tmp_path, origin, rules) as edge:
        for target in (b"/page", b"/a//b", b"/a%2Fb"):
            reply = await edge.get(target)
            assert reply.require(b"via").count(b"neurocache") == 2
            await edge.request(b"PUT", target, header, body=b"new " + target)
            assert (await edge.get(target)).body == b"new " + target


async def test_shield_with_the_same_recipe_invalidates_a_url_with_ignored_parameters(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    recipe = 'recipe = "nextjs"'
    async with open_shielded(tmp_path, origin, recipe, recipe) as edge:
        target = b"/page?utm_source=mail&q="
        assert (await edge.get(target)).body == b"old"
        await edge.request(b"PUT", target, body=b"new")
        assert (await edge.get(target)).body == b"new"


async def test_write_with_an_identity_goes_directly_to_the_origin(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    """A shield may remove the identity, and the origin would then act for another user or none."""
    rules = "forward_auth = [{{" + AUTH + ', copy_headers = ["X-User"]}}]'
    shield_rules = 'request_headers = [{remove = ["X-User"]}]'
    async with open_shielded(tmp_path, origin, rules, shield_rules) as edge:
        await edge.request(b"PUT", b"/page", body=b"new")
    assert origin.requests[-1].get(b"x-user") == b"alice"


URL = "http://site.test/page"
DIRECT_WRITES = "forward_auth = [{{" + AUTH + ', methods = ["PUT"], copy_headers = ["X-User"]}}]'


async def wait_for_next_second() -> None:
    second = int(time.time())
    while int(time.time()) == second:
        await asyncio.sleep(0.02)


@pytest.mark.parametrize("cause", ["url", "prefix", "all", "tag", "cutoff", "write", "group"])
async def test_old_copy_of_the_shield_is_replaced(
    origin: ScriptedOrigin, tmp_path: Path, cause: str
) -> None:
    async with open_shielded(tmp_path, origin, DIRECT_WRITES) as edge:
        lines = FRESH, b"Surrogate-Key: post", b'Cache-Groups: "posts"'
        origin.gives(b"/page", b"old", *lines)
        origin.gives(b"/other", b"", b'Cache-Group-Invalidation: "posts"')
        assert (await edge.get(b"/page")).body == b"old"
        origin.gives(b"/page", b"new", *lines)
        if cause in ("tag", "cutoff"):
            await wait_for_next_second()
        if cause in ("write", "group"):
            await edge.request(b"PUT", b"/page" if cause == "write" else b"/other", body=b"x")
        elif cause == "cutoff":
            await edge.service.cutoffs.advance(lambda table: table.titles)
        else:
            selector = parse_selector(cause, "post" if cause == "tag" else URL)
            await edge.service.purger.purge([selector], is_soft=False, actor="test")
        assert (await edge.get(b"/page")).body == b"new"


async def test_shield_serves_what_no_write_or_purge_has_touched(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    rules = 'bypass = [{{path = ["/page"]}}]'  # The node sends each request to the shield.
    async with open_shielded(tmp_path, origin, rules) as edge:
        await edge.get(b"/page")
        await edge.request(b"PUT", b"/other", body=b"x")
        await edge.service.purger.purge([parse_selector("url", URL + "2")], is_soft=False, actor="")
        await edge.get(b"/page")
    assert [each.target for each in origin.requests] == [b"/page", b"/other"]


async def test_read_after_a_write_costs_one_origin_request(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_shielded(tmp_path, origin, "") as edge:
        await edge.get(b"/page")
        await edge.request(b"PUT", b"/page", body=b"new")
        await edge.get(b"/page")
    assert [each.method for each in origin.requests] == [b"GET", b"PUT", b"GET"]


@pytest.mark.parametrize("is_purged", [False, True])
async def test_failing_origin_brings_back_an_outdated_copy_but_no_purged_one(
    origin: ScriptedOrigin, tmp_path: Path, is_purged: bool
) -> None:
    async with open_shielded(tmp_path, origin, 'bypass = [{{path = ["/page"]}}]') as edge:
        await edge.get(b"/page")
        await wait_for_next_second()
        if is_purged:
            await edge.service.purger.purge([parse_selector("url", URL)], is_soft=False, actor="")
        else:
            await edge.service.cutoffs.advance(lambda table: table.titles)
        await origin.stop()
        reply = await edge.get(b"/page")
    assert (reply.status >= 500) if is_purged else (reply.body == b"old")


@pytest.mark.parametrize(
    ("status", "line", "served"),
    [
        (b"200 OK", FRESH, b"provoked"),
        (b"200 OK", b"Cache-Control: no-store", b"page"),
        (b"404 Not Found", FRESH, b"page"),
        (b"302 Found", b"Location: /challenge", b"page"),
    ],
)
async def test_refresh_directive_cannot_evict_a_response(
    origin: ScriptedOrigin, tmp_path: Path, status: bytes, line: bytes, served: bytes
) -> None:
    async with open_edge(tmp_path, origin.url, "") as edge:
        origin.gives(b"/page", b"page", FRESH)
        await edge.get(b"/page")
        origin.gives(b"/page", b"provoked", line, status=status)
        assert (await edge.get(b"/page", b"Cache-Control: neurocache-refresh")).body == b"provoked"
        assert (await edge.get(b"/page")).body == served
    assert len(origin.requests) == 2
