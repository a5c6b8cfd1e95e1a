"""A write request passes the origin shield, so that the shield drops its copy of the URL."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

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
