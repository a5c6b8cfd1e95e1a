"""Redirects of a site's large downloads to the node that has them, with small size thresholds."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
import re
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import PeerRoute
from neuro.edge.sites.signed_urls import sign
from tests.support.peer_cluster import PATIENT, Member, PeerCluster, run_cluster
from tests.support.site_toml import FRESH, read_site
from tests.support.video import MIB, SLICE, Video

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.edge import Reply, StartEdge
    from tests.support.scripted_origin import ScriptedOrigin
    from tests.support.waiting import Until

pytestmark = pytest.mark.usefixtures("patient_peers")
RULES = PATIENT._replace(copy_bytes_max=1_000, proxy_bytes_max=2 * SLICE)
BODY = bytes(3 * SLICE)
MARKER = rb"neurocache-redirected=[0-9a-f]{42}\.site\.test"
BROWSER = b"User-Agent: Mozilla/5.0"
VIDEO = (b"Sec-Fetch-Mode: no-cors", b"Sec-Fetch-Dest: video", b"Sec-Fetch-Site: same-origin")
NAVIGATION = (b"Sec-Fetch-Mode: navigate", b"Sec-Fetch-Dest: document")
PLAYER = (b"Range: bytes=0-", b"Accept-Encoding: identity")
HTML = b"Content-Type: text/html"


@contextlib.asynccontextmanager
async def run_pair(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    rules: str = "",
    url: str = "http://node2.test",
    **options: Any,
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
        **options,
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


_numbers = itertools.count()


async def is_redirected(
    cluster: PeerCluster,
    origin: ScriptedOrigin,
    request: tuple[bytes, ...] = (),
    response: tuple[bytes, ...] = (),
    directory: bytes = b"",
) -> bool:
    """Request a new file at node 1, and require that it arrives, with or without a redirect."""
    target = b"%b/file%d" % (directory, next(_numbers))
    origin.gives(target, BODY, b"Cache-Control: public, max-age=600", *response)
    first: Reply = await cluster[1].edge.get(target, *request)
    reply = first
    if first.status == 307:
        kept = (line for line in request if not line.startswith(b"Cookie"))
        reply = await get_at(cluster[2], first.get(b"location"), *kept)
    assert reply.status in (200, 206)
    assert BODY.startswith(reply.body)
    return first.status == 307


async def change_site(member: Member, **changes: Any) -> None:
    settings = member.edge.service.settings
    site = settings.sites[0]
    assert site.rules is not None
    site = replace(site, rules=replace(site.rules, **changes))
    await member.edge.service.reload(replace(settings, sites=(site,)))


@pytest.mark.parametrize("query", [b"", b"?", b"?a=1&b=//evil.test"])
async def test_redirect_leads_to_the_cached_object_and_is_not_repeated(
    start_edge: StartEdge, origin: ScriptedOrigin, query: bytes
) -> None:
    target = b"/file" + query
    async with run_pair(start_edge, origin, trusted_proxies=("127.0.0.1",)) as cluster:
        for member in cluster.members.values():
            member.edge.service.set_cookie_keys([b"the cluster's secret"])
        reply = await cluster[1].edge.get(target, b"X-Forwarded-Host: evil.test")
        location = reply.get(b"location")
        start = b"http://node2.test" + target + (b"&" if query else b"?")
        assert re.fullmatch(re.escape(start) + MARKER, location or b"")
        assert (reply.status, reply.get(b"cache-control")) == (307, b"no-store")
        assert reply.cache_status.endswith(b"detail=peer-redirect")
        # A load balancer may send the client to any node.
        for member in cluster.members.values():
            followed = await get_at(member, location)
            assert (followed.status, followed.body) == (200, BODY)
        assert (await get_at(cluster[2], location, b"Range: bytes=0-9")).status == 206
        assert sum(origin.counts.values()) == 1


async def test_redirect_from_before_the_first_keys_stays_valid(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        location = (await cluster[1].edge.get(b"/file")).get(b"location")
        for keys in ([b"first"], [b"second", b"first"]):
            cluster[2].edge.service.set_cookie_keys(keys)
            assert (await get_at(cluster[2], location)).body == BODY


async def test_sliced_file_is_redirected_but_a_short_range_is_not(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    video = Video(origin, 2 * MIB)
    async with run_pair(start_edge, origin) as cluster:
        for lines in ((), (b"Range: bytes=0-",)):
            location = (await cluster[1].edge.get(b"/clip", *lines)).get(b"location")
            assert (await get_at(cluster[2], location, *lines)).body == video.body
        assert (await cluster[1].edge.get(b"/clip", b"Range: bytes=0-9")).body == video.body[:10]


async def test_only_known_requests_are_redirected(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    redirected = (
        (),
        (b"Range: bytes=1-",),
        (b"Cookie: _ga=1",),
        (*NAVIGATION, b"Sec-Fetch-Site: cross-site", b"Referer: http://other.test/"),
        (*VIDEO, b"Range: bytes=0-", b'Sec-CH-UA-Platform: "Linux"'),
        (BROWSER, *PLAYER, b"Referer: http://site.test/page"),
    )
    proxied = (
        (b"Cookie: session=1",),
        (b"Authorization: Bearer 1",),
        (b"Origin: http://site.test",),
        (b"CDN-Loop: other",),
        (b"X-Request-Id: 1",),
        (b"X-Forwarded-For: 192.0.2.1",),  # The proxy is not trusted.
        (b"Sec-Fetch-Mode: cors",),
        (b"Sec-Fetch-Mode: navigate", b"Sec-Fetch-Dest: iframe"),
        (b"Sec-Fetch-Mode: navigate", b"Sec-Fetch-Dest: empty"),
        (b"Sec-Fetch-Mode: no-cors", b"Sec-Fetch-Dest: script"),
        (*VIDEO[:2], b"Sec-Fetch-Site: cross-site"),
        (*VIDEO, b"Range: bytes=1-"),
        (*NAVIGATION, b"Referer: https://site.test/"),
        (BROWSER, *PLAYER, b"Referer: http://other.test/"),
        # Scripts of a page, over plain HTTP.
        (BROWSER, b"Referer: http://site.test/page"),
        (BROWSER, b"Range: bytes=0-99999999", b"Accept-Encoding: identity"),
        (BROWSER, b"Accept: text/html"),
    )
    origin.gives(b"/page", b"page", FRESH, HTML)
    async with run_pair(start_edge, origin) as cluster:
        await cluster[1].edge.get(b"/page", *NAVIGATION)
        for lines in (*redirected, *proxied):
            assert await is_redirected(cluster, origin, lines) == (lines in redirected), lines
        for directory in (b"/a|b", b"/" + b"a" * 2_048):
            assert not await is_redirected(cluster, origin, directory=directory)
        assert (await cluster[1].edge.request(b"HEAD", b"/file")).status == 200


async def test_only_known_responses_are_redirected(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    redirected = (
        b"Content-Type: video/mp4",
        b"Content-Disposition: attachment",
        b"Cross-Origin-Resource-Policy: cross-origin",
        b"X-Amz-Request-Id: 1",
    )
    proxied = (
        b"Cross-Origin-Resource-Policy: same-origin",
        b"Cross-Origin-Resource-Policy: same-site",
        b"Content-Security-Policy: default-src 'self'",
        b"X-Frame-Options: SAMEORIGIN",
        b"Link: </file.sig>; rel=describedby",
        b"A-Future-Policy: 1",
        b"Vary: Accept-Language",
        b"Content-Type: text/html",
        b"Content-Type: image/svg+xml; charset=utf-8",
    )
    async with run_pair(start_edge, origin) as cluster:
        for line in (*redirected, *proxied):
            assert await is_redirected(cluster, origin, (), (line,)) == (line in redirected), line


async def test_only_rules_that_work_on_another_host_permit_a_redirect(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    rules = """
    key.ignored_cookies = ["terms"]
    limits = { client_rate = "1000/s", exempt = ["10.0.0.0/8"] }
    bypass = [{ cookies = ["logged_in"] }]
    access = [{ path = ["/network/*"], allow = ["127.0.0.0/8"] }]
    client = [
        { path = ["/cookie/*"], action = "deny", unless = { cookies = ["terms=yes"] } },
        { path = ["/first/*"], action = "allow", cookies = ["terms=yes"] },
        { path = ["/first/*"], action = "deny" },
        { path = ["/header/*"], action = "deny", unless = { headers = ["Referer: */page"] } },
        { path = ["/agent/*"], action = "deny", user_agents = ["crawler"] },
    ]
    response_headers = [
        { path = ["/policy/*"], set = { Cross-Origin-Resource-Policy = "same-origin" } },
        { path = ["/robots/*"], set = { X-Robots-Tag = "none" } },
    ]
    """
    lines = (b"Cookie: terms=yes", b"Referer: http://site.test/page")
    redirected = (b"", b"/agent", b"/robots")
    async with run_pair(start_edge, origin, rules) as cluster:
        for directory in (*redirected, b"/network", b"/cookie", b"/first", b"/header", b"/policy"):
            result = await is_redirected(cluster, origin, lines, directory=directory)
            assert result == (directory in redirected), directory


@pytest.mark.parametrize(
    "policy",
    [b"Content-Security-Policy: media-src 'self'", b"Cross-Origin-Embedder-Policy: require-corp"],
)
async def test_browsers_are_not_redirected_once_a_page_has_had_a_policy(
    start_edge: StartEdge, origin: ScriptedOrigin, policy: bytes
) -> None:
    origin.gives(b"/plain", b"page", FRESH, HTML)
    origin.gives(b"/strict", b"page", FRESH, HTML, policy)
    async with run_pair(start_edge, origin) as cluster:
        for page, expected in ((b"/plain", True), (b"/strict", False), (b"/plain", False)):
            await cluster[1].edge.get(page, *NAVIGATION)
            assert await is_redirected(cluster, origin, (BROWSER, *VIDEO)) == expected
        assert await is_redirected(cluster, origin)


async def test_requests_of_pages_are_proxied_until_the_node_has_sent_a_page(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    independent = (
        (b"User-Agent: curl/8",),
        VIDEO,  # No browser omits both `User-Agent` and `Accept`.
        (BROWSER, *NAVIGATION, b"Sec-Fetch-Site: none"),
        (BROWSER, *NAVIGATION, b"Sec-Fetch-Site: cross-site"),
    )
    dependent = (
        (BROWSER, *VIDEO),
        (b"Accept: */*", *VIDEO),
        (BROWSER, *PLAYER, b"Referer: http://site.test/page"),
        (BROWSER, b"Accept: text/html", b"Upgrade-Insecure-Requests: 1"),
        (BROWSER, *NAVIGATION, b"Sec-Fetch-Site: same-origin"),
        (BROWSER, *NAVIGATION, b"Sec-Fetch-Site: same-site"),
    )
    origin.gives(b"/page", b"page", FRESH, HTML, b'ETag: "1"')
    origin.gives(b"/text", b"text", FRESH, b"Content-Type: text/plain")
    async with run_pair(start_edge, origin) as cluster:
        # None of these shows node 1 the policy of a page that a browser displays.
        await cluster[2].edge.get(b"/page", *NAVIGATION)
        await cluster[1].edge.get(b"/page", b"User-Agent: health-check")
        await cluster[1].edge.get(b"/text", *NAVIGATION)
        unchanged = await cluster[1].edge.get(b"/page", *NAVIGATION, b'If-None-Match: "1"')
        assert unchanged.status == 304
        for lines in (*independent, *dependent):
            assert await is_redirected(cluster, origin, lines) == (lines in independent), lines
        await cluster[1].edge.get(b"/page", *NAVIGATION)
        for lines in dependent:
            assert await is_redirected(cluster, origin, lines), lines


@pytest.mark.parametrize("url", ["", "http://site.test", "https://node2.test"])
async def test_unusable_public_url_is_not_named(
    start_edge: StartEdge, origin: ScriptedOrigin, url: str
) -> None:
    async with run_pair(start_edge, origin, url=url) as cluster:
        assert (await cluster[1].edge.get(b"/file")).body == BODY


@pytest.mark.parametrize("node", [1, 2])
async def test_both_nodes_need_the_setting(
    start_edge: StartEdge, origin: ScriptedOrigin, node: int
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        location = (await cluster[1].edge.get(b"/file")).get(b"location")
        await change_site(cluster[node], redirect_downloads=False)
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        assert (await get_at(cluster[node], location)).status == 404


async def test_node_that_is_drained_or_down_is_not_named(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        assert (await cluster[1].edge.get(b"/file")).status == 307
        peers = cluster[2].edge.peers
        peers._parts = replace(peers._parts, get_unready_reasons=lambda: ["drained"])
        await until(lambda: not peers._accepts_redirects)
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        peers._parts = replace(peers._parts, get_unready_reasons=tuple)
        await until(lambda: peers._accepts_redirects)
        peers._parts = replace(peers._parts, find_public_url_problem=lambda: "no certificate")
        await until(lambda: not peers._accepts_redirects)
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        peers._parts = replace(peers._parts, find_public_url_problem=str)
        await until(lambda: peers._accepts_redirects)
        assert (await cluster[1].edge.get(b"/file")).status == 307
        cluster.addresses[2] = "127.0.0.1:1"
        assert (await cluster[1].edge.get(b"/file")).body == BODY


async def test_access_rules_apply_under_the_public_url(
    start_edge: StartEdge, origin: ScriptedOrigin, tmp_path: Path
) -> None:
    secret, file = b"user:0123456789abcdef0123456789abcdef", tmp_path / "secret"
    file.write_bytes(secret)
    file.chmod(0o600)
    rules = f"""
    access = [{{ path = ["/private"], password_file = "{file}" }}]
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
        location = (await cluster[1].edge.get(b"/file")).get(b"location")
        assert [(await get_at(cluster[2], location)).status for _ in range(2)] == [200, 429]
        denied = read_site('access = [{ allow = ["10.0.0.0/8"] }]').access
        await change_site(cluster[2], access=denied)
        assert (await get_at(cluster[2], location)).status == 403


async def test_only_a_valid_signature_selects_the_host(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        for member in cluster.members.values():
            await change_site(member, hosts=("*",))
        url = (await cluster[1].edge.get(b"/file")).get(b"location") or b""
        start, signature, end = re.split(rb"(?<==)(\w+)", url)
        forged = [
            start + b"site.test",
            url.replace(b".site.test", b".other.test"),
            url + b":81",
            url.replace(b"/file?", b"/file?a&"),
            url.replace(b"/file?", b"/account?"),
            url.replace(b"node2.test", b"node3.test"),
        ]
        for at in range(len(signature)):  # This includes the expiry time.
            digit = b"1" if signature[at : at + 1] == b"0" else b"0"
            forged.append(start + signature[:at] + digit + signature[at + 1 :] + end)
        origin.gives(b"/account", b"", FRESH)
        origin.requests.clear()
        for each in forged:
            await get_at(cluster[2], each, b"Cookie: session=1")
        hosts = [request.get(b"x-forwarded-host") for request in origin.requests]
        assert hosts == [each.split(b"/")[2] for each in forged]
        cluster[2].edge.service.set_cookie_keys([b"the cluster's first secret"])
        cluster[2].edge.service.set_cookie_keys([b"after the removal of a member"])
        await get_at(cluster[2], url, b"Cookie: session=1")
        assert origin.requests[-1].get(b"x-forwarded-host") == b"node2.test"


async def test_credentials_for_the_public_url_do_not_reach_the_site(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        location = (await cluster[1].edge.get(b"/file")).get(b"location")
        await change_site(cluster[2], bypass=read_site('bypass = [{ path = ["/file"] }]').bypass)
        origin.requests.clear()
        await get_at(cluster[2], location, b"Cookie: session=1", b"Authorization: Bearer 1")
        (request,) = origin.requests
        names = (b"x-forwarded-host", b"cookie", b"authorization")
        assert [request.get(name) for name in names] == [b"site.test", None, None]


async def test_site_is_not_served_under_the_name_of_another_site(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_pair(start_edge, origin) as cluster:
        location = (await cluster[1].edge.get(b"/file")).get(b"location") or b""
        settings = cluster[2].edge.service.settings
        site = settings.sites[0]
        assert site.rules is not None
        other = replace(site, rules=replace(site.rules, hosts=("node2.test",)))
        await cluster[2].edge.service.reload(replace(settings, sites=(site, other)))
        assert (await cluster[1].edge.get(b"/file")).body == BODY
        await get_at(cluster[2], location)
        assert origin.counts[location.removeprefix(b"http://node2.test")] == 1
