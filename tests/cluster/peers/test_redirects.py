"""Redirects of a site's large downloads to the node that has them, with small size thresholds."""

from __future__ import annotations

import asyncio
import base64
import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from neuro.peers.topology import PeerRoute
from neuro.sites.signed_urls import sign
from tests.support.edge import Reply
from tests.support.peer_cluster import PATIENT, Member, PeerCluster, run_cluster
from tests.support.site_toml import FRESH, read_site
from tests.support.video import MIB, SLICE, Video

pytestmark = pytest.mark.usefixtures("patient_peers")
RULES = replace(PATIENT, copy_bytes_max=1_000, proxy_bytes_max=2 * SLICE)
BODY = bytes(3 * SLICE)
MARKER = b"neurocache-redirected=site.test"


@contextlib.asynccontextmanager
async def run_pair(
    start_edge: Any, origin: Any, rules: str = "", url: str = "http://node2.test"
) -> AsyncIterator[PeerCluster]:
    """Run two nodes with one public URL, of which node 2 owns all keys."""
    origin.gives(b"/file", BODY, FRESH)
    site = replace(read_site(f"redirect_downloads = true\n{rules}"), hosts=("site.test",))
    async with run_cluster(
        lambda *args, **options: start_edge(*args, rules=site, **options),
        origin.url,
        count=2,
        rules=RULES,
        public_url=lambda _: url,
        slice_bytes=SLICE,
        object_bytes_max=MIB,
    ) as cluster:
        for member in cluster.members.values():
            member.set_route(PeerRoute((2,)))
        yield cluster


async def get_at(member: Member, url: bytes | None, *lines: bytes) -> Reply:
    """Send the request for a URL to a node, whatever the URL's host is."""
    assert url is not None
    host, _, path = url.removeprefix(b"http://").partition(b"/")
    with contextlib.closing(await member.edge.connect()) as client:
        head = [b"GET /%s HTTP/1.1" % path, b"Host: " + host, *lines]
        client.writer.write(b"\r\n".join(head) + b"\r\n\r\n")
        reply: Reply = await asyncio.wait_for(client.read(), 60)
        return reply


async def change_site(member: Member, **changes: Any) -> None:
    settings = member.edge.service._settings
    site = replace(settings.sites[0], rules=replace(settings.sites[0].rules, **changes))
    await member.edge.service.reload(replace(settings, sites=(site,)))


@pytest.mark.parametrize("query", [b"", b"?", b"?a=1&b=//evil.test"])
async def test_redirect_leads_to_the_cached_object_and_is_not_repeated(
    start_edge: Any, origin: Any, query: bytes
) -> None:
    target = b"/file" + query
    async with run_pair(start_edge, origin) as cluster:
        reply = await cluster[1].edge.get(target, b"X-Forwarded-Host: evil.test")
        location = reply.get(b"location")
        assert location == b"http://node2.test" + target + (b"&" if query else b"?") + MARKER
        assert (reply.status, reply.get(b"cache-control")) == (307, b"no-store")
        assert reply.cache_status.endswith(b"detail=peer-redirect")
        # A load balancer may send the client to any node.
        for member in cluster.members.values():
            followed = await get_at(member, location)
            assert (followed.status, followed.body) == (200, BODY)
        assert (await get_at(cluster[2], location, b"Range: bytes=0-9")).status == 206
        assert sum(origin.counts.values()) == 1


async def test_sliced_file_is_redirected_but_a_short_range_is_not(
    start_edge: Any, origin: Any
) -> None:
    video = Video(origin, 2 * MIB)
    async with run_pair(start_edge, origin) as cluster:
        for lines in ((), (b"Range: bytes=0-",)):
            location = (await cluster[1].edge.get(b"/clip", *lines)).get(b"location")
            assert (await get_at(cluster[2], location, *lines)).body == video.body
        assert (await cluster[1].edge.get(b"/clip", b"Range: bytes=0-9")).body == video.body[:10]


async def test_requests_that_would_fail_on_another_host_are_proxied(
    start_edge: Any, origin: Any
) -> None:
    lines = (b"Cookie: session=1", b"Authorization: Bearer 1", b"Origin: http://site.test")
    async with run_pair(start_edge, origin) as cluster:
        for number, line in enumerate((*lines, b"Sec-Fetch-Mode: cors", b"CDN-Loop: other")):
            target = b"/file%d" % number
            origin.gives(target, BODY, b"Cache-Control: public, max-age=600")
            assert (await cluster[1].edge.get(target)).status == 307
            assert (await cluster[1].edge.get(target, line)).body == BODY, line
        assert (await cluster[1].edge.request(b"HEAD", b"/file")).status == 200
        origin.gives(b"/varies", BODY, FRESH, b"Vary: Accept-Language")
        assert (await cluster[1].edge.get(b"/varies")).body == BODY


@pytest.mark.parametrize("url", ["", "http://site.test", "https://node2.test"])
async def test_unusable_public_url_is_not_named(start_edge: Any, origin: Any, url: str) -> None:
    async with run_pair(start_edge, origin, url=url) as cluster:
        assert (await cluster[1].edge.get(b"/file")).body == BODY


@pytest.mark.parametrize("node", [1, 2])
async def test_both_nodes_need_the_setting(start_edge: Any, origin: Any, node: int) -> None:
    async with run_pair(start_edge, origin) as cluster:
        await change_site(cluster[node], redirect_downloads=False)
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        assert (await get_at(cluster[node], b"http://node2.test/file?" + MARKER)).status == 404


async def test_node_that_is_drained_or_down_is_not_named(
    start_edge: Any, origin: Any, until: Any
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        assert (await cluster[1].edge.get(b"/file")).status == 307
        service = cluster[2].edge.service
        service.serve_readiness(lambda: ["drained"])
        await until(lambda: not service.peers._accepts_redirects)
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        service.serve_readiness(tuple)
        await until(lambda: service.peers._accepts_redirects)
        assert (await cluster[1].edge.get(b"/file")).status == 307
        cluster.addresses[2] = "127.0.0.1:1"
        assert (await cluster[1].edge.get(b"/file")).body == BODY


async def test_access_rules_apply_under_the_public_url(
    start_edge: Any, origin: Any, tmp_path: Path
) -> None:
    secret, file = b"user:0123456789abcdef0123456789abcdef", tmp_path / "secret"
    file.write_bytes(secret)
    file.chmod(0o600)
    rules = f"""
    access = [
        {{ path = ["/private"], password_file = "{file}" }},
        {{ path = ["/internal"], allow = ["10.0.0.0/8"] }},
    ]
    signed = {{ paths = ["/signed"], key = [{{ id = "k", file = "{file}" }}] }}
    rate_limit = [{{ path = ["/file"], rate = "1/h", burst = 1 }}]
    """
    async with run_pair(start_edge, origin, rules) as cluster:
        for path in (b"/private", b"/signed"):
            origin.gives(path, BODY, FRESH)
        password = b"Authorization: Basic " + base64.b64encode(secret)
        assert (await cluster[1].edge.get(b"/private", password)).body == BODY
        signed = sign(secret, "k", b"site.test", b"/signed", 1 << 33)
        assert (await cluster[1].edge.get(signed)).body == BODY
        paths = (b"private", b"x/../private", b"signed", b"internal", b"file", b"file")
        urls = (b"http://node2.test/%s?%s" % (path, MARKER) for path in paths)
        statuses = [(await get_at(cluster[2], url)).status for url in urls]
        assert statuses == [401, 401, 403, 403, 200, 429]


async def test_marker_selects_a_site_only_under_the_public_url(
    start_edge: Any, origin: Any
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        assert (await get_at(cluster[2], b"http://other.test/file?" + MARKER)).status == 404
        # The object API is not a part of the site.
        await change_site(cluster[2], hosts=("site.test", "localhost"))
        assert (await cluster[2].edge.request(b"PUT", b"/cache/a", body=b"1")).status == 201
        await change_site(cluster[2], hosts=("*",))
        url = b"http://node2.test/cache/a?neurocache-redirected=localhost"
        origin.gives(b"/cache/a", b"site", FRESH)
        assert (await get_at(cluster[2], url)).body == b"site"


async def test_site_is_not_served_under_the_name_of_another_site(
    start_edge: Any, origin: Any
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        settings = cluster[2].edge.service._settings
        site = settings.sites[0]
        other = replace(site, rules=replace(site.rules, hosts=("node2.test",)))
        await cluster[2].edge.service.reload(replace(settings, sites=(site, other)))
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        await get_at(cluster[2], b"http://node2.test/file?" + MARKER)
        assert origin.counts[b"/file?" + MARKER] == 1
