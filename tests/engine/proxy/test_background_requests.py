"""Background requests reach the origin as an anonymous client, never as localhost or a real user."""

from __future__ import annotations

import subprocess
from functools import partial
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import FetchOutcome
from neuro.config.sites.access import AccessRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge import background_fetcher
from neuro.edge.browser_headers import BROWSER_HEADERS
from tests.support.nginx import Nginx, wait_for
from tests.support.node_process import read_nginx_log
from tests.support.parsing import wait_for_parser
from tests.support.peer_cluster import run_cluster
from tests.support.prefetch import AGENT, GENEROUS, refresh
from tests.support.programs import find_program
from tests.support.waiting import DEADLINE_S, Until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.edge import Edge, StartEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

STAFF, OUTSIDER = "127.0.0.1", "127.0.0.50"
FRESH = b"Cache-Control: max-age=600"
STALE = (b"Cache-Control: max-age=5, stale-while-revalidate=600", b"Age: 9")
KEY = b"http://site.test/a"

# The nginx documentation's setup behind a proxy, plus a directory restricted to localhost.
BEHIND_A_PROXY = """
daemon off; master_process off; worker_processes 1; pid {folder}/pid; error_log {folder}/error.log;
events {{ worker_connections 256; }}
http {{
  client_body_temp_path {folder}/body; proxy_temp_path {folder}/p;
  fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
  set_real_ip_from 127.0.0.1; real_ip_header X-Forwarded-For;
  map $remote_addr $view {{ 127.0.0.1 "staff"; default "public"; }}
  log_format brief '$remote_addr "$request" $status'; access_log {folder}/access.log brief;
  server {{
    listen 127.0.0.1:{port};
    location = /page {{
      default_type text/html; add_header Cache-Control max-age=600;
      return 200 '<p>a comment with a picture: <img src="/intern/report.txt">';
    }}
    location /intern/ {{ allow 127.0.0.1; deny all; alias {folder}/www/fresh/; }}
    location /fresh {{ add_header Cache-Control max-age=600; return 200 $view; }}
    location /stale {{
      add_header Cache-Control "max-age=0, stale-while-revalidate=600"; return 200 $view;
    }}
  }}
}}
"""


@pytest.fixture
def nginx(tmp_path: Path) -> Iterator[Nginx]:
    server, program = Nginx(tmp_path), find_program("nginx")
    assert program is not None
    (tmp_path / "www/fresh/report.txt").write_text("secret")
    (tmp_path / "conf").write_text(BEHIND_A_PROXY.format(folder=tmp_path, port=server.port))
    command = [program, "-e", tmp_path / "error.log", "-c", tmp_path / "conf", "-p", tmp_path]
    process = subprocess.Popen([str(word) for word in command], stderr=subprocess.DEVNULL)
    try:
        yield server
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


async def request_from(edge: Edge, address: str, target: bytes, *lines: bytes) -> Any:
    """Send a request from this client address and return the response."""
    client = await edge.connect(local_addr=(address, 0))
    try:
        client.send(b"GET", target, lines)
        return await client.read()
    finally:
        client.close()


async def settle(edge: Edge, until: Until) -> None:
    await until(lambda: edge.service.stats()["background_tasks"] == 0)


@pytest.mark.needs("nginx")
async def test_prefetch_cannot_expose_localhost_only_urls(
    start_edge: StartEdge, nginx: Nginx, until: Until
) -> None:
    await wait_for(nginx.port)
    async with start_edge(nginx.url, prediction=GENEROUS) as edge:
        parts = edge.prediction.scheduler.outcomes["subresources"]
        assert b"/intern/" in (await request_from(edge, OUTSIDER, b"/page", AGENT)).body
        await until(lambda: parts.failed + parts.fetched > 0)
        stolen = await request_from(edge, OUTSIDER, b"/intern/report.txt", AGENT)
    assert (stolen.status, b"secret" in stolen.body) == (403, False)
    log = read_nginx_log(nginx.folder / "access.log", nginx.port)
    assert not any(line.startswith(f"{STAFF} ") for line in log)


@pytest.mark.needs("nginx")
async def test_page_is_refreshed_as_an_anonymous_client(
    start_edge: StartEdge, nginx: Nginx
) -> None:
    await wait_for(nginx.port)
    async with start_edge(nginx.url, prediction=GENEROUS) as edge:
        assert (await request_from(edge, OUTSIDER, b"/fresh")).body == b"public"
        await refresh(edge, b"http://site.test/fresh")
        assert (await request_from(edge, OUTSIDER, b"/fresh")).body == b"public"


@pytest.mark.needs("nginx")
async def test_client_that_triggers_revalidation_cannot_shape_the_response(
    start_edge: StartEdge, nginx: Nginx, until: Until
) -> None:
    await wait_for(nginx.port)
    async with start_edge(nginx.url) as edge:
        assert (await request_from(edge, OUTSIDER, b"/stale")).body == b"public"
        assert (await request_from(edge, STAFF, b"/stale")).body == b"public"
        await settle(edge, until)
        assert (await request_from(edge, OUTSIDER, b"/stale")).body == b"public"


async def test_background_revalidation_leaks_nothing_about_its_client(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    origin.gives(b"/a", b"page", *STALE)
    wanted = (b"User-Agent: Firefox", b"Accept-Language: de")
    told = (
        *(b"Cookie: session=1", b"Referer: https://intern.test/", b"From: a@staff.test"),
        *(b"CF-IPCountry: DE", b"Traceparent: 00-1-2-01", b"DNT: 1"),
    )
    async with start_edge(origin.url, trusted_proxies=("127.0.0.1",)) as edge:
        await edge.get(b"/a")
        await edge.get(b"/a", b"X-Forwarded-For: 10.0.0.1", *wanted, *told)
        await until(lambda: origin.counts[b"/a"] == 2)
    requested = origin.requests[-1]
    for line in told:
        assert requested.get(line.partition(b":")[0]) is None
    for line in wanted:
        name, _, value = line.partition(b": ")
        assert requested.get(name) == value
    address = ip_address(requested.require(b"x-forwarded-for").decode())
    assert address.is_global, "frameworks count all others as their own network"


async def test_custom_client_address_header_is_anonymized(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    """With proxies in front of the node. nginx also accepts X-Real-IP, and other servers other
    headers.
    """
    origin.gives(b"/a", b"page", FRESH)
    origin.gives(b"/b", b"page", *STALE)
    async with start_edge(origin.url, prediction=GENEROUS, trusted_proxies=("127.0.0.1",)) as edge:
        await edge.get(b"/a", b"X-Real-IP: 10.0.0.1")
        await refresh(edge, KEY)
        await edge.get(b"/b", b"X-Real-IP: 10.0.0.1")
        await edge.get(b"/b")  # A local client that bypasses the proxy.
        await until(lambda: origin.counts[b"/b"] == 2)
    first, ahead, _, behind = origin.requests
    assert first.get(b"x-real-ip") == b"127.0.0.1"
    for request in (ahead, behind):
        for name in (b"x-real-ip", b"cf-connecting-ip", b"true-client-ip"):
            assert request.get(name) == request.get(b"x-forwarded-for")


async def test_what_selects_a_response_selects_its_refresh_too(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"cookie") or b"", *STALE, b"Vary: Cookie")

    async with start_edge(origin.url) as edge:
        for count in (1, 2):
            assert (await edge.get(b"/a", b"Cookie: plan=gold")).body == b"plan=gold"
            await until(partial(lambda count: origin.counts[b"/a"] == count, count))
            await settle(edge, until)
        assert (await edge.get(b"/a", b"Cookie: plan=gold")).body == b"plan=gold"


@pytest.mark.parametrize("cookie", [b"wp_Lang=de", b"wp.Lang=de", b"a=1, wp_Lang=de"])
async def test_of_many_cookies_a_refresh_has_those_that_are_in_the_key(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until, cookie: bytes
) -> None:
    origin.gives(b"/a", b"page", *STALE)
    rules = SiteConfig(
        hosts=("*",), origins=(OriginEntry(origin.url),), key=KeyConfig(cookies=("wp_Lang",))
    )
    async with start_edge(origin.url, rules=rules) as edge:
        for _ in range(2):
            await edge.get(b"/a", b"Cookie: session=1; %b; WP_LANG=fr" % cookie)
        await until(lambda: origin.counts[b"/a"] == 2)
    assert origin.requests[-1].get(b"cookie") == cookie


@pytest.mark.parametrize(
    ("key", "is_refreshed"), [(KeyConfig(cookies=("Lang",)), False), (KeyConfig(device=True), True)]
)
async def test_device_variant_is_refreshed_without_a_client_but_a_cookie_variant_is_not(
    start_edge: StartEdge, origin: ScriptedOrigin, key: KeyConfig, is_refreshed: bool
) -> None:
    origin.gives(b"/a", b"page", FRESH)
    rules = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), key=key)
    async with start_edge(origin.url, rules=rules, prediction=GENEROUS) as edge:
        await edge.get(b"/a", b"Cookie: Lang=de", b"User-Agent: iPhone")
        keys = [stored.key for stored in edge.service.store.scan()]
        (variant,) = set(keys) - {KEY}
        started = edge.prediction.fetcher.revalidate(variant)
        is_skipped = started is None or (await started).outcome == FetchOutcome.SKIPPED
        assert is_skipped != is_refreshed
        assert {stored.key for stored in edge.service.store.scan()} == set(keys)
    assert origin.counts[b"/a"] == 1 + is_refreshed


@pytest.mark.parametrize(
    ("status", "lines"),
    [
        (b"404 Not Found", (FRESH,)),
        (b"403 Forbidden", (FRESH,)),
        (b"302 Found", (FRESH, b"Location: /login")),
        (b"200 OK", (b"Cache-Control: private, max-age=600",)),
        (b"200 OK", (FRESH, b"Set-Cookie: session=1")),
    ],
)
@pytest.mark.parametrize("first", [(FRESH,), STALE])
async def test_anonymous_fallback_does_not_replace_the_users_response(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    until: Until,
    first: tuple[bytes, ...],
    status: bytes,
    lines: tuple[bytes, ...],
) -> None:
    """The site identifies users by a cookie but marks the page as public."""

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"cookie"):
            await request.respond(b"page", *first)
        else:
            await request.respond(b"who are you?", *lines, status=status)

    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        await edge.get(b"/a", b"Cookie: a=b")
        if first == (FRESH,):
            await refresh(edge, KEY)
        for _ in range(3):
            reply = await edge.get(b"/a", b"Cookie: a=b")
            assert (reply.status, reply.body) == (200, b"page")
            await settle(edge, until)
    if first == (FRESH,):
        assert origin.counts[b"/a"] == 2, "it stays until it expires"


async def test_anonymous_fallback_does_not_replace_it_on_a_peer_either(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-forwarded-for") == b"127.0.0.1":
            await request.respond(b"page", *STALE)
        else:
            await request.respond(b"who are you?", FRESH, status=b"404 Not Found")

    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")
        for _ in range(2):
            await other.edge.get(b"/a")
        owner.edge.slab.delete(KEY)
        for _ in range(4):
            reply = await other.edge.get(b"/a")
            assert (reply.status, reply.body) == (200, b"page")
            for member in cluster.members.values():
                await settle(member.edge, until)


async def test_deleted_page_is_gone_after_one_stale_hit(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    origin.gives(b"/a", b"page", *STALE)
    async with start_edge(origin.url) as edge:
        await edge.get(b"/a")
        origin.gives(b"/a", b"gone", status=b"404 Not Found")
        assert (await edge.get(b"/a")).status == 200
        await settle(edge, until)
        assert (await edge.get(b"/a")).status == 404


async def test_an_origin_that_fails_leaves_a_stale_page_as_it_was(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    origin.gives(b"/a", b"page", *STALE)
    async with start_edge(origin.url) as edge:
        await edge.get(b"/a")
        origin.gives(b"/a", b"busy", status=b"503 Busy")
        for _ in range(3):
            assert (await edge.get(b"/a")).body == b"page"
            await settle(edge, until)


async def test_refresh_through_a_peer_identifies_no_client(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    origin.gives(b"/a", b"page", *STALE)
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        _, other = cluster.ranked(b"/a")
        for _ in range(2):  # An object requested only once is not copied.
            await other.edge.get(b"/a")
        for _ in range(3):
            assert b"; hit" in (await other.edge.get(b"/a")).cache_status
            for member in cluster.members.values():
                await settle(member.edge, until)
    first, *later = [request.get(b"x-forwarded-for") for request in origin.requests]
    assert first == b"127.0.0.1"
    assert later
    assert b"127.0.0.1" not in later


async def test_no_prefetch_if_anonymous_clients_are_denied(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    access = AccessRule(allow=(ip_network("127.0.0.0/8"),))
    rules = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), access=(access,))
    async with start_edge(origin.url, rules=rules, prediction=GENEROUS) as edge:
        assert edge.prediction.fetcher.find_public_site(KEY) is None


@pytest.mark.parametrize(
    ("status", "line"),
    [
        (b"403 Forbidden", b"Cache-Control: no-store"),
        (b"404 Not Found", FRESH),
        (b"200 OK", b"Cache-Control: private"),
    ],
)
async def test_url_denied_to_clients_is_not_prefetched(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    until: Until,
    status: bytes,
    line: bytes,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    origin.gives(b"/a", b"no", line, status=status)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        fetcher = edge.prediction.fetcher
        assert fetcher.needs_prefetch(KEY)
        plain_miss = fetcher.peek_public(KEY, BROWSER_HEADERS)
        await edge.get(b"/a")
        edge.slab.delete(KEY)
        # As after hit-for-miss has expired, which would otherwise prevent the prefetch by itself.
        monkeypatch.setattr(background_fetcher, "peek", lambda *_: plain_miss)
        await until(lambda: not fetcher.needs_prefetch(KEY))


@pytest.mark.parametrize(
    "url", [b"localhost/cache/a", b"site.test/.well-known/neurocache/next/a", b"site.test/x/../a"]
)
async def test_synthetic_responses_are_not_prefetched(
    start_edge: StartEdge, origin: ScriptedOrigin, url: bytes
) -> None:
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        assert edge.prediction.fetcher.find_public_site(b"http://" + url) is None


async def test_a_page_that_no_client_has_yet_leads_to_nothing_new(
    start_edge: StartEdge, origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    origin.gives(b"/a", b"<img src=/b.png>", FRESH, b"Content-Type: text/html")
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        predictor = edge.prediction.predictor
        pages = predictor.documents
        pop_new = pages.pop_new_subresources
        monkeypatch.setattr(pages, "pop_new_subresources", list)  # The pipeline must not take them.
        await edge.get(b"/a")  # A non-browser client, which does not count as a user.
        stored = edge.slab.acquire(KEY)
        assert stored is not None
        url = predictor.objects.read(stored.handle)
        assert url is not None
        pages.parse(url, stored.handle, was_served=False)
        await wait_for_parser(edge.prediction.parser)
        assert pages.get_links(stored.handle) is not None
        assert pop_new() == []
        pages.parse(url, stored.handle, was_served=True)
        await wait_for_parser(edge.prediction.parser)
        assert pop_new() == ["http://site.test/b.png"]
        assert edge.prediction.describe()["parsing"]["results"]["parsed"] == 1
        stored.release()
