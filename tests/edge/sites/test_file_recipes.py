"""Tests of which responses the recipes for files serve without asking the origin."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING

import pytest

from tests.support.edge import run_edge
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

BINARY = b"application/octet-stream"
HTML = b"text/html"
OLD = b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT"
"""Without a rule, the node would derive a TTL from this date."""


async def is_reused(origin: ScriptedOrigin, recipe: str, path: bytes, media_type: bytes) -> bool:
    """Whether a client gets an earlier response, although the origin's content has changed."""
    serials = itertools.count()

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"%d" % next(serials), b"Content-Type: " + media_type, OLD)

    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        replies = [await edge.get(path) for _ in range(3)]
    assert {reply.status for reply in replies} == {200}
    return replies[-2].body == replies[-1].body


@pytest.mark.parametrize(
    ("path", "media_type"),
    [
        (b"/packages/dists/stable/InRelease", BINARY),
        (b"/packages/dists/stable/main/dep11/icons-64x64.tar.gz", BINARY),
        (b"/pool/Packages.gz", BINARY),
        (b"/packages/", HTML),
        (b"/debian/dists/stable/by-hash/SHA256/", HTML),
        (b"/simple/pool/", b"application/vnd.pypi.simple.v1+json"),
    ],
)
async def test_mirror_revalidates_an_index_in_a_directory_of_packages(
    origin: ScriptedOrigin, path: bytes, media_type: bytes
) -> None:
    assert not await is_reused(origin, "mirror", path, media_type)


@pytest.mark.parametrize(
    "path",
    [
        b"/debian/pool/main/a/apt/apt_3.0_amd64.deb",
        b"/debian/pool/main/a/apt/apt_3.0.tar.xz",
        b"/debian/dists/stable/main/by-hash/SHA256/0a1b",
        b"/packages/0a/1b/tool-1-py3-none-any.whl",
        b"/packages/tool-1.tar.gz",
    ],
)
async def test_mirror_caches_a_package(origin: ScriptedOrigin, path: bytes) -> None:
    assert await is_reused(origin, "mirror", path, BINARY)


@pytest.mark.parametrize(
    ("recipe", "path", "media_type"),
    [
        ("webdav", b"/src/main.ts", b"text/vnd.trolltech.linguist"),
        ("mirror", b"/debian/dists/stable/Packages.xz", b"text/plain"),
        ("video", b"/stream/key.txt", b"application/pgp-keys"),
    ],
)
async def test_file_is_revalidated_even_if_its_type_contradicts_its_extension(
    origin: ScriptedOrigin, recipe: str, path: bytes, media_type: bytes
) -> None:
    assert not await is_reused(origin, recipe, path, media_type)


async def test_mirror_serves_the_404_of_an_index_while_the_origin_fails(
    origin: ScriptedOrigin,
) -> None:
    path = b"/debian/Packages.xz"
    origin.gives(path, b"Not found", b"Content-Type: " + HTML, status=b"404 Not Found")
    async with run_edge(origin.url, rules=read_site('recipe = "mirror"')) as edge:
        await edge.get(path)
        await edge.get(path)
        await origin.stop()
        assert (await edge.get(path)).status == 404
