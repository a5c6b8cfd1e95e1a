"""Watched sites from outside: warming, saves, deployments and purges, on one node and three."""

from __future__ import annotations

import contextlib
import gzip
import random
import secrets
import signal
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import cycle, product
from pathlib import Path
from typing import Any

import pytest

from neuro.edge.sites.site_table import EAGER_SITES_MAX
from neuro.features.freshness.rules.pages import LISTED_MAX
from tests.support.content_codings import DECODERS
from tests.support.node_process import (
    DEADLINE_S,
    ServedNode,
    request,
    served,
    start_ctl,
    wait_until,
)
from tests.support.purge_client import TOKEN, purge
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.sharing import run_sharing_cluster

CONFIG = """
[[site]]
hosts = ["site.test"]
origins = ["%s"]
checks = { origin_percent = 5, requests_per_s_max = 1000 }
stale = [{ outdated_max = "1/1000" }]
"""
COMPRESSION = 'compression.encodings = ["gzip"]\n'
PATHS = [f"/post-{letter}/" for letter in "abcdefghijkl"]
BROWSER = {"Host": "site.test", "User-Agent": "Mozilla/5.0", "Accept": "text/html"}
GZIP = BROWSER | {"Accept-Encoding": "gzip"}


class Blog(RecordingOrigin):
    """A site with a sitemap, whose pages link to a listed page and to an action."""

    def __init__(self) -> None:
        super().__init__()
        self.texts = dict.fromkeys(PATHS, "old")
        self.checked: list[str] = []  # All page requests. Tests wait only for unviewed pages.
        self.has_had_concurrent_checks = False
        self.head = ""
        self.listed_host: str | None = "site.test"  # None lists the host of the request.
        self.sitemap_path = "/sitemap.xml"
        self.header_lines = [b"Cache-Control: max-age=3600, stale-while-revalidate=3600"]
        self.default, self._checking = self._respond, threading.Lock()

    def _respond(self, request: RecordedRequest) -> None:
        path = request.target.decode()
        if not request.get(b"user-agent"):
            request.respond(b"firewall", status=b"403 Forbidden")
        elif request.method == b"POST":
            request.respond(b"", b"Location: /admin/", status=b"302 Found")
        elif path == self.sitemap_path:
            host = self.listed_host or (request.get(b"host") or b"").decode()
            urls = "".join(f"<url><loc>http://{host}{each}</loc></url>" for each in [*self.texts])
            request.respond(f"<urlset>{urls}</urlset>".encode(), b"Content-Type: text/xml")
        elif (text := self.texts.get(path)) is None:
            request.respond(b"gone", status=b"404 Not Found")
        else:
            if request.get(b"neurocache-purpose"):
                self.has_had_concurrent_checks |= self._checking.locked()
                with self._checking:
                    time.sleep(0.005)
            self.checked.append(path)
            body = f'{text} <a href="/unsubscribe/">a</a><a href="{PATHS[1]}">b</a>{self.head}'
            body = body.replace("NONCE", secrets.token_hex(8))
            body = body.replace("LANGUAGE", (request.get(b"accept-language") or b"").decode())
            request.respond(body.encode(), b"Content-Type: text/html", *self.header_lines)


@pytest.fixture
def blog() -> Iterator[Blog]:
    with contextlib.closing(Blog()) as running:
        yield running


@contextlib.contextmanager
def run_nodes(
    directory: Path, blog: Blog, count: int = 1, more: str = "", *, has_site: bool = True
) -> Iterator[Sequence[ServedNode]]:
    (config := directory / "site.toml").write_text((CONFIG % blog.url if has_site else "") + more)
    if count > 1:
        with run_sharing_cluster(
            directory, blog, node_args=lambda _: [f"--config={config}"]
        ) as cluster:
            yield [*cluster.nodes.values()]
        return
    (token := directory / "purge.token").write_text(TOKEN)
    with served(directory, f"--config={config}", f"--set=admin.purge_token_file={token}") as node:
        yield [node]


def view(node: ServedNode, path: str, **headers: str) -> str:
    return request(node.edge, "GET", path, headers=BROWSER | headers)[2].decode().split()[0]


def is_hit(node: ServedNode, path: str, headers: dict[str, str]) -> bool:
    response_headers = request(node.edge, "GET", path, headers=BROWSER | headers)[1]
    return "; hit" in response_headers["cache-status"]


def save(node: ServedNode, host: str = "site.test") -> None:
    headers = BROWSER | {"Cookie": "session=1", "Host": host}
    assert request(node.edge, "POST", "/any/path", b"", headers)[0] == 302


def wait_until_cached(node: ServedNode, count: int) -> None:
    def is_settled() -> bool:
        checks = read_checks(node)
        return bool(checks and checks["cached"] == count and not checks["due"])

    wait_until(is_settled, f"{count} pages are cached")


def wait_for_change(node: ServedNode, page_count: int) -> None:
    """Wait without viewing a page, because a view can cause its check."""

    def is_found() -> bool:
        return bool(sum(each["pages"] for each in read_checks(node)["changes"]) >= page_count)

    wait_until(is_found, f"{page_count} changed pages are found")


def wait_for_text(nodes: Sequence[ServedNode], path: str, text: str) -> None:
    wait_until(lambda: {view(node, path) for node in nodes} == {text}, f"{path} is {text}")


def read_checks(node: ServedNode) -> Any:
    sites = node.get_private_json("/api/v1/page-views?site=site.test")["sites"]
    return sites[0]["checks"] if sites else None


def wait_until_checked(blog: Blog) -> None:
    for path in blog.texts:
        wait_until(partial(blog.checked.count, path), f"{path} is checked")


@pytest.mark.slow
def test_listed_pages_are_cached_before_their_first_view_and_after_a_purge(
    tmp_path: Path, blog: Blog
) -> None:
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_checked(blog)
        assert {view(node, path) for path in PATHS} == {"old"}
        assert all(each.get(b"neurocache-purpose") for each in blog.requests)
        blog.checked.clear()
        purge(node, hosts=["site.test"])
        wait_until_checked(blog)
    assert blog.request_counts.keys() == {"/", "/robots.txt", "/sitemap.xml", *PATHS}
    assert not blog.has_had_concurrent_checks


@pytest.mark.slow
def test_page_view_without_a_host_raises_no_exception(tmp_path: Path, blog: Blog) -> None:
    (config := tmp_path / "site.toml").write_text((CONFIG % blog.url).replace("site.test", "*"))
    blog.texts["/about"] = "old"
    with served(tmp_path, f"--config={config}") as node:
        for path in ("/about", PATHS[0]) * 2:
            with socket.create_connection(node.edge, DEADLINE_S) as client:
                client.sendall(f"GET {path} HTTP/1.0\r\nUser-Agent: Mozilla/5.0\r\n\r\n".encode())
                with client.makefile("rb") as response:
                    assert response.read()[9:12] == b"200"
        view(node, PATHS[0])
        wait_until_checked(blog)
        assert not [line for line in node.log() if line["level"] == "error"]


def test_save_replaces_changed_and_withdrawn_pages_without_prediction(
    tmp_path: Path, blog: Blog
) -> None:
    with run_nodes(tmp_path, blog, more="[prediction]\nenabled = false\n") as [node]:
        wait_until_cached(node, len(PATHS))
        blog.texts[PATHS[-1]] = "second"
        del blog.texts[PATHS[0]]
        save(node)
        wait_for_change(node, 2)
        assert all(is_hit(node, path, {}) for path in PATHS[1:])
        assert [view(node, path) for path in (PATHS[0], PATHS[-1])] == ["gone", "second"]


@pytest.mark.extended
def test_cluster_watches_a_site_once_and_replaces_pages_on_all_nodes(
    tmp_path: Path, blog: Blog
) -> None:
    with run_nodes(tmp_path, blog, 3) as nodes:
        wait_until(lambda: len((read_checks(nodes[0]) or {}).get("watchers", ())) == 1, "one")
        wait_until_cached(nodes[0], len(PATHS))
        for _ in range(3):  # A node stores what it has requested several times.
            assert {view(node, path) for node in nodes for path in PATHS} == {"old"}
        for number, editor in enumerate(nodes, 1):
            blog.texts[PATHS[number]] = "second"
            save(editor)
            wait_for_change(editor, number)
            wait_for_text(nodes, PATHS[number], "second")
        blog.texts = dict.fromkeys([*PATHS[1:], "/published/"], "menu")
        save(nodes[-1])
        wait_for_text(nodes, PATHS[0], "gone")
        for path in blog.texts:
            wait_for_text(nodes, path, "menu")
        assert len(read_checks(nodes[0])["watchers"]) == 1


@pytest.mark.extended
def test_every_node_serves_checked_pages_after_their_ttl(tmp_path: Path, blog: Blog) -> None:
    blog.header_lines = []
    with run_nodes(tmp_path, blog, 3, 'ttl = [{ ttl = "2s" }]\n') as nodes:
        wait_until_cached(nodes[0], len(PATHS))
        wait_until(lambda: read_checks(nodes[0])["probed_at"], "a probe has succeeded")
        time.sleep(3)  # The TTL ends.
        blog.responses = dict.fromkeys(map(str.encode, PATHS), lambda _: blog.hold())
        crawler = {"User-Agent": "Googlebot/2.1"}
        assert {view(node, path, **crawler) for node, path in zip(cycle(nodes), PATHS)} == {"old"}
        blog.gate.set()


@pytest.mark.extended
def test_changed_header_reaches_all_nodes_without_a_save(tmp_path: Path, blog: Blog) -> None:
    blog.texts["/"] = "old"
    with run_nodes(tmp_path, blog, 3) as nodes:
        wait_until_cached(nodes[0], len(blog.texts))
        wait_until(lambda: blog.checked.count("/") > 3, "the front page has been compared")
        for node, path in [*product(nodes, PATHS)] * 3:
            view(node, path)
        blog.header_lines = [*blog.header_lines, b"X-Robots-Tag: noindex"]

        def has_header(node: ServedNode, path: str) -> bool:
            return "x-robots-tag" in request(node.edge, "GET", path, headers=BROWSER)[1]

        for node, path in product(nodes, PATHS):
            wait_until(partial(has_header, node, path), f"{path} has the header")


@pytest.mark.slow
@pytest.mark.parametrize("status", [b"401 Unauthorized", b"403 Forbidden"])
def test_site_that_becomes_private_is_closed_within_its_ttl(
    tmp_path: Path, blog: Blog, status: bytes
) -> None:
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        blog.default = lambda request: request.respond(b"closed", status=status)
        wait_until(lambda: read_checks(node)["state"] == "paused", "the checks are refused")
        for path in PATHS:
            wait_for_text([node], path, "closed")


@pytest.mark.extended
def test_removed_stylesheet_outlasts_the_pages_that_use_it_on_all_nodes(
    tmp_path: Path, blog: Blog
) -> None:
    lines = b"Content-Type: text/css", b"Cache-Control: max-age=1", b'ETag: "1"'
    blog.responses[b"/old.css"] = build_response(b"style", *lines)
    with run_nodes(tmp_path, blog, 3) as nodes:
        wait_until_cached(nodes[0], len(PATHS))
        wait_until(lambda: read_checks(nodes[0])["probed_at"], "a probe has succeeded")
        for node, path in [*product(nodes, [*PATHS, "/old.css"])] * 3:
            view(node, path)
        blog.texts = dict.fromkeys(PATHS, "new")
        del blog.responses[b"/old.css"]

        def is_gone() -> bool:
            views = {(view(node, PATHS[-1]), view(node, "/old.css")) for node in nodes}
            assert ("old", "gone") not in views
            return views == {("new", "gone")}

        wait_until(is_gone, "the stylesheet is gone", deadline_s=DEADLINE_S + 30)


@pytest.mark.slow
def test_page_that_the_editor_opens_is_not_requested_unless_it_is_public(
    tmp_path: Path, blog: Blog
) -> None:
    blog.responses[b"/sitemap.xml"] = build_response(b"", status=b"404 Not Found")
    with run_nodes(tmp_path, blog, more="bypass = [{ signed_in = true }]\n") as [node]:
        assert view(node, PATHS[0]) == "old"
        blog.texts[PATHS[0]] = "second"
        save(node)
        assert view(node, PATHS[0], Cookie="session=1") == "second"
        wait_for_text([node], PATHS[0], "second")
        own = [each.target.decode() for each in blog.requests if each.get(b"neurocache-purpose")]
        assert PATHS[0] not in own


@pytest.mark.slow
def test_save_at_another_host_of_the_domain_is_a_hint(tmp_path: Path, blog: Blog) -> None:
    cms = f'[[site]]\nhosts = ["cms.site.test"]\norigins = ["{blog.url}"]\n'
    with run_nodes(tmp_path, blog, more=cms) as [node]:
        wait_until_cached(node, len(PATHS))
        blog.texts[PATHS[5]] = "second"
        save(node, "cms.site.test")
        wait_for_change(node, 1)
        assert view(node, PATHS[5]) == "second"


@pytest.mark.slow
def test_site_after_the_eagerly_opened_ones_is_watched(tmp_path: Path, blog: Blog) -> None:
    others = "".join(
        f'[[site]]\nhosts = ["s{number}.test"]\norigins = ["{blog.url}"]\n'
        for number in range(EAGER_SITES_MAX)
    )
    (config := tmp_path / "site.toml").write_text(others + CONFIG % blog.url)
    with served(tmp_path, f"--config={config}"):
        wait_until_checked(blog)


@pytest.mark.extended
def test_deployment_is_found_without_any_request(tmp_path: Path, blog: Blog) -> None:
    blog.texts["/"] = "old"
    blog.head = '<script src="/app.1.js"></script>'
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(blog.texts))
        blog.head = '<script src="/app.2.js"></script>'
        wait_for_change(node, len(blog.texts))
        assert read_checks(node)["changes"][-1]["evidence"] == "assets"
        for path in PATHS:
            assert b"app.2.js" in request(node.edge, "GET", path, headers=BROWSER)[2]


@pytest.mark.slow
def test_change_while_the_node_was_down_is_found(tmp_path: Path, blog: Blog) -> None:
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
    blog.texts[PATHS[-1]] = "second"
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: read_checks(node), "the site is watched")
        wait_for_change(node, 1)
        assert view(node, PATHS[-1]) == "second"


@pytest.mark.extended
def test_pages_that_were_cached_before_the_checks_are_checked(tmp_path: Path, blog: Blog) -> None:
    (config := tmp_path / "site.toml").write_text((CONFIG % blog.url).partition("checks")[0])
    with served(tmp_path, f"--config={config}") as node:
        assert {view(node, path) for path in PATHS} == {"old"}
        blog.texts[PATHS[0]] = "second"
        config.write_text(CONFIG % blog.url)
        node.signal(signal.SIGHUP)
        wait_for_text([node], PATHS[0], "second")


@pytest.mark.slow
def test_checks_fetch_the_variant_that_visitors_request(tmp_path: Path, blog: Blog) -> None:
    blog.header_lines.append(b"Vary: Accept-Language")
    german = {"Accept-Language": "de"}
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        view(node, PATHS[0], **german)

        def count_german() -> int:
            return len({each.target for each in blog.requests if each.get(b"accept-language")})

        wait_until(lambda: count_german() >= len(PATHS), "the variant is fetched")
        wait_until_cached(node, len(PATHS))
        assert all(is_hit(node, path, german) for path in PATHS)


@pytest.mark.slow
def test_empty_response_replaces_a_page_only_if_it_is_repeated(tmp_path: Path, blog: Blog) -> None:
    empty = (b"", b"Content-Type: text/html", *blog.header_lines)

    def respond_empty_once(request: RecordedRequest) -> None:
        del blog.responses[request.target]
        request.respond(*empty)

    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        blog.responses = {PATHS[0].encode(): respond_empty_once}
        blog.responses[PATHS[-1].encode()] = build_response(*empty)
        save(node)
        wait_for_change(node, 1)
        wait_until_cached(node, len(PATHS))
        assert view(node, PATHS[0]) == "old"
        assert request(node.edge, "GET", PATHS[-1], headers=BROWSER)[2] == b""


@pytest.mark.slow
def test_503_pauses_the_checks_with_an_alert_until_a_hint(tmp_path: Path, blog: Blog) -> None:
    busy = build_response(b"", b"Retry-After: 3600", status=b"503 Service Unavailable")
    blog.responses = dict.fromkeys(map(str.encode, PATHS), busy)
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: (read_checks(node) or {}).get("state") == "paused", "paused")
        assert "responds with status 503" in str(node.get_private_json("/api/v1/status")["alerts"])
        assert sum(blog.request_counts[path] for path in PATHS) <= 3
        blog.responses = {}
        save(node)
        wait_until_cached(node, len(PATHS))


@pytest.mark.slow
def test_304_with_another_etag_is_no_change(tmp_path: Path, blog: Blog) -> None:
    blog.header_lines.append(b'ETag: W/"1"')

    def confirm(request: RecordedRequest) -> None:
        del blog.responses[request.target]
        request.respond(b"", b'ETag: "1"', status=b"304 Not Modified")

    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        blog.responses[PATHS[0].encode()] = confirm
        blog.checked.clear()
        save(node)
        wait_until_checked(blog)
        assert not read_checks(node)["changes"]


def list_alerts(node: ServedNode) -> str:
    return str(node.get_private_json("/api/v1/status")["alerts"])


@pytest.mark.slow
@pytest.mark.parametrize("status", [401, 403, 429, 500, 503])
def test_site_that_refuses_the_checks_pauses_no_other_site_of_its_origin(
    tmp_path: Path, blog: Blog, status: int
) -> None:
    serve = blog.default

    def respond(request: RecordedRequest) -> None:
        if request.get(b"host") == b"staging.test":
            request.respond(b"no", b"Retry-After: 3600", status=b"%d No" % status)
        else:
            serve(request)

    blog.default = respond
    staging = CONFIG.replace("site.test", "staging.test") % blog.url
    with run_nodes(tmp_path, blog, more=staging) as [node]:
        wait_until(lambda: "site staging.test" in list_alerts(node), "the alert names that site")
        assert "site.test" not in list_alerts(node) and "1 more" not in list_alerts(node)
        wait_until_cached(node, len(PATHS))
        blog.texts = dict.fromkeys(PATHS, "second")
        save(node)
        wait_for_change(node, len(PATHS))


@pytest.mark.extended
@pytest.mark.parametrize(
    ("status", "node_count", "exempts_files"), [(403, 1, False), (401, 1, True), (418, 3, False)]
)
def test_ban_pauses_the_checks_and_lets_visitors_revalidate_the_copies(
    tmp_path: Path, blog: Blog, status: int, node_count: int, exempts_files: bool
) -> None:
    serve = blog.default
    refused = []

    def refuse(request: RecordedRequest) -> None:
        is_exempt = exempts_files and b"." in request.target
        if is_exempt or b"bot" not in (request.get(b"user-agent") or b""):
            serve(request)
            return
        refused.append(request.target)
        request.respond(b"banned", status=b"%d Banned" % status)

    with run_nodes(tmp_path, blog, node_count) as nodes:
        wait_until(lambda: len((read_checks(nodes[0]) or {}).get("watchers", ())) == 1, "one")
        wait_until_cached(nodes[0], len(PATHS))
        blog.default = refuse
        blog.texts = dict.fromkeys(PATHS, "second")
        save(nodes[0])
        alert = f"refuses the background checks with status {status}"
        wait_until(lambda: any(alert in list_alerts(node) for node in nodes), "the alert is raised")
        assert read_checks(nodes[0])["state"] == "paused"
        for path in PATHS:
            wait_for_text(nodes, path, "second")
        assert len(refused) < len(PATHS)
        blog.default = serve
        wait_until(lambda: all("refuses" not in list_alerts(node) for node in nodes), "the end")
        wait_until(lambda: read_checks(nodes[0])["sitemap_pages"] == len(PATHS), "all are listed")


@pytest.mark.slow
def test_firewall_for_the_user_agent_leaves_the_front_page_of_visitors(
    tmp_path: Path, blog: Blog
) -> None:
    serve = blog.default
    blog.texts = {"/": "old"}
    blog.responses[b"/sitemap.xml"] = build_response(b"", status=b"404 Not Found")
    blog.responses[b"/robots.txt"] = build_response(b"")

    def refuse(request: RecordedRequest) -> None:
        if b"bot" in (request.get(b"user-agent") or b""):
            request.respond(b"banned", status=b"403 Forbidden")
        else:
            serve(request)

    blog.default = refuse
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: (read_checks(node) or {}).get("probed_at"), "the first probe has ended")
        assert view(node, "/") == "old"
        wait_until(lambda: "refuses the background" in list_alerts(node), "the alert is raised")
        wait_until(lambda: is_hit(node, "/", {}), "the front page is a hit")


@pytest.mark.parametrize("private_count", [1, pytest.param(len(PATHS), marks=pytest.mark.slow)])
def test_pages_that_become_private_are_removed_without_a_pause(
    tmp_path: Path, blog: Blog, private_count: int
) -> None:
    blog.texts["/"] = "old"
    private = PATHS[:private_count]
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(blog.texts))
        denied = build_response(b"denied", status=b"403 Forbidden")
        blog.responses = dict.fromkeys(map(str.encode, private), denied)
        save(node)
        wait_for_change(node, private_count)
        assert {view(node, path) for path in private} == {"denied"}
        assert read_checks(node)["state"] == "running"


@pytest.mark.extended
@pytest.mark.parametrize("node_count", [1, 3])
def test_sites_and_warming_share_the_pace_of_their_origin(
    tmp_path: Path, blog: Blog, node_count: int
) -> None:
    """A slow host only lengthens the time that the requests take, so this cannot fail by that."""
    hosts = [f"{name}.test" for name in ("site", "b", "c", "d")]
    times_s = []
    serve = blog.default

    def respond(request: RecordedRequest) -> None:
        times_s.append(time.monotonic())
        if request.target != b"/sitemap.xml":
            serve(request)
            return
        base = b"http://" + (request.get(b"host") or b"")
        urls = b"".join(b"<url><loc>%b%b</loc></url>" % (base, path.encode()) for path in PATHS)
        request.respond(b"<urlset>%b</urlset>" % urls, b"Content-Type: text/xml")

    blog.default = respond
    site = CONFIG.replace(", requests_per_s_max = 1000", "") % blog.url
    with run_nodes(tmp_path, blog, node_count, has_site=False) as nodes:
        times_s.clear()
        started_s = time.monotonic()
        (tmp_path / "site.toml").write_text("".join(site.replace(hosts[0], each) for each in hosts))
        for node in nodes:
            node.signal(signal.SIGHUP)
        if node_count == 1:
            wait_until(lambda: read_checks(nodes[0]), "the site is watched")
            urls = [f"http://site.test/extra-{letter}" for letter in "abcdefgh"]
            start_ctl(nodes[0], "warm", *urls).communicate()
            assert all(blog.request_counts[f"/extra-{letter}"] for letter in "abcdefgh")
        wait_until(lambda: len(blog.checked) >= len(hosts) * len(PATHS), "all pages are fetched")
    assert all(at_s - started_s >= count / 8 for count, at_s in enumerate(times_s))


@pytest.mark.extended
def test_of_a_huge_sitemap_only_the_links_of_viewed_pages_are_fetched(
    tmp_path: Path, blog: Blog
) -> None:
    blog.texts |= {f"/archive/{number}/": "old" for number in range(20_000)}
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: view(node, PATHS[0]) and PATHS[1] in blog.checked, "fetched", poll_s=0.2)
    assert blog.request_counts.keys() == {"/", "/robots.txt", "/sitemap.xml", *PATHS[:2]}


@pytest.mark.slow
def test_status_has_the_reason_of_each_skipped_page(tmp_path: Path, blog: Blog) -> None:
    page = (b"page", b"Content-Type: text/html")
    blog.responses = {
        b"/denied/": build_response(b"", status=b"403 Forbidden"),
        b"/private/": build_response(*page, b"Cache-Control: private"),
        b"/cookie/": build_response(*page, b"Set-Cookie: form=secret", *blog.header_lines),
        b"/expired/": build_response(*page, b"Expires: Sat, 01 Jan 2000 00:00:00 GMT"),
        b"/validated/": build_response(*page, b"Cache-Control: no-cache", b'ETag: "1"'),
        b"/moved/": build_response(b"", b"Location: /target/", status=b"301 Moved Permanently"),
        b"/target/": build_response(*page, *blog.header_lines),
    }
    blog.texts |= dict.fromkeys(["/", "/denied/", "/private/", "/moved/", "/id-3f2a9c1e7b4d/"], "x")
    blog.texts |= dict.fromkeys(["/cookie/", "/expired/", "/validated/"], "x")
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS) + 3)
        checks = read_checks(node)
        assert is_hit(node, "/target/", {})
    reasons = {
        each["url"].removeprefix("http://site.test"): each["reason"] for each in checks["skipped"]
    }
    assert reasons == {
        "/denied/": "it has status 403",
        "/private/": "its `Cache-Control` header has `private`",
        "/cookie/": "it sets the cookie `form`",
        "/expired/": "it has no TTL: the origin sends `Expires: Sat, 01 Jan 2000 00:00:00 GMT`",
        "/validated/": "it has no TTL: the origin sends `Cache-Control: no-cache`",
    }
    assert checks["pages"] == checks["cached"] + checks["skipped_count"]


@pytest.mark.slow
def test_warming_passes_a_firewall_that_requires_a_user_agent(tmp_path: Path, blog: Blog) -> None:
    (config := tmp_path / "site.toml").write_text((CONFIG % blog.url).partition("checks")[0])
    with served(tmp_path, f"--config={config}") as node:
        start_ctl(node, "warm", f"http://site.test{PATHS[0]}").communicate()
    assert PATHS[0] in blog.checked


UNLISTED_TYPES = {"/logo.png": b"image/png", "/style.css": b"text/css", "/unlisted/": b"text/html"}


def publish_unlisted(blog: Blog, text: bytes, types: dict[str, bytes] = UNLISTED_TYPES) -> None:
    for path, media_type in types.items():
        lines = b"Content-Type: " + media_type, *blog.header_lines
        blog.responses[path.encode()] = build_response(text, *lines)


def wait_for_next_second() -> None:
    """Let a cutoff from now on apply to all that is cached, because objects have whole seconds."""
    second = int(time.time())
    wait_until(lambda: time.time() > second + 1, "the next second has begun")


@pytest.mark.slow
def test_save_reaches_the_files_and_unlisted_pages_from_before_a_restart(
    tmp_path: Path, blog: Blog
) -> None:
    publish_unlisted(blog, b"old")
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        assert {view(node, path) for path in UNLISTED_TYPES} == {"old"}
        node.process.terminate()
        assert node.wait() == 0
    wait_for_next_second()
    blog.checked.clear()
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_checked(blog)
        assert all(is_hit(node, path, {}) for path in ("/logo.png", "/style.css", *PATHS))
        publish_unlisted(blog, b"new")
        blog.texts[PATHS[-1]] = "second"
        save(node)
        wait_for_change(node, 1)
        assert {view(node, path) for path in UNLISTED_TYPES} == {"new"}


@pytest.mark.slow
def test_cutoff_and_last_changes_survive_a_restart(tmp_path: Path, blog: Blog) -> None:
    publish_unlisted(blog, b"old")
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        assert {view(node, path) for path in UNLISTED_TYPES} == {"old"}
        wait_for_next_second()
        publish_unlisted(blog, b"new")
        blog.texts[PATHS[-1]] = "second"
        save(node)
        wait_for_change(node, 1)
        changes = read_checks(node)["changes"]
        [file] = tmp_path.rglob("site-changes")
        wait_until(lambda: PATHS[-1].encode() in file.read_bytes(), "the change is saved")
    blog.responses[b"/sitemap.xml"] = lambda _: blog.hold()  # No sweep can start.
    with run_nodes(tmp_path, blog) as [node]:
        assert {view(node, path) for path in UNLISTED_TYPES} == {"new"}
        wait_until(lambda: read_checks(node), "the site is watched")
        assert read_checks(node)["changes"] == changes
        blog.gate.set()


@pytest.mark.slow
def test_new_menu_reaches_the_pages_that_its_sweep_has_not(tmp_path: Path, blog: Blog) -> None:
    blog.texts = dict.fromkeys((f"/post-{'x' * count}/" for count in range(1, 41)), "old")
    *_, slow, last = blog.texts
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(blog.texts))
        # An edit between the two renderings of the first page would be taken for a nonce.
        wait_until(lambda: len(blog.checked) > len(blog.texts), "a page is rendered again")
        wait_for_next_second()
        blog.texts = dict.fromkeys(blog.texts, "menu")
        blog.responses[slow.encode()] = lambda _: blog.hold()
        blog.checked.clear()
        save(node)
        wait_for_change(node, len(blog.texts) - 2)
        assert view(node, last) == "menu"
        blog.gate.set()


@pytest.mark.slow
def test_status_explanation_and_log_describe_the_checks(tmp_path: Path, blog: Blog) -> None:
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_cached(node, len(PATHS))
        blog.texts[PATHS[0]] = "second"
        save(node)
        wait_for_change(node, 1)
        status = start_ctl(node, "site", "status").communicate()[0]
        explanation = start_ctl(node, "explain", f"http://site.test{PATHS[0]}").communicate()[0]
        events = {(line["event"], line.get("cause") or line.get("url")) for line in node.log()}
    assert "a change appears within " in str(status)
    assert "last check: 2" in str(explanation)
    assert "next check: 2" in str(explanation)
    assert ("sweep started", "save") in events
    assert ("site change found", f"http://site.test{PATHS[0]}") in events


def make_site_for_any_host(blog: Blog) -> str:
    site = CONFIG.replace('hosts = ["site.test"]', 'name = "site.test"\nhosts = ["*"]') % blog.url
    return f"{site}{COMPRESSION}"


@pytest.mark.slow
def test_site_for_any_host_is_warmed_without_a_visitor_and_serves_plain_curl(
    tmp_path: Path, blog: Blog
) -> None:
    blog.listed_host, blog.head = None, " text" * 1_000
    with run_nodes(tmp_path, blog, more=make_site_for_any_host(blog), has_site=False) as [node]:
        wait_until_cached(node, len(PATHS))
        curl = {"Host": f"localhost:{node.edge.port}", "User-Agent": "curl/8"}
        compressed = request(node.edge, "GET", PATHS[2], headers=curl | {"Accept-Encoding": "gzip"})
        assert "; hit" in compressed[1]["cache-status"]
        _, headers, body = request(node.edge, "GET", PATHS[2], headers=curl)
        assert "; hit" in headers["cache-status"] and "content-encoding" not in headers
        assert body == gzip.decompress(compressed[2])


@pytest.mark.slow
def test_first_visitor_replaces_the_guessed_host_of_a_site_for_any_host(
    tmp_path: Path, blog: Blog
) -> None:
    """No client may view a page before, because it would count as a visitor of `localhost`."""
    blog.listed_host, blog.head = None, " text" * 1_000
    with run_nodes(tmp_path, blog, more=make_site_for_any_host(blog), has_site=False) as [node]:
        wait_until_cached(node, len(PATHS))
        blog.checked.clear()
        view(node, PATHS[0])
        wait_until_checked(blog)
        wait_until_cached(node, len(PATHS))
        assert is_hit(node, PATHS[2], GZIP)


@pytest.mark.slow
def test_site_for_localhost_is_warmed_under_the_port_of_the_node(
    tmp_path: Path, blog: Blog
) -> None:
    blog.listed_host = None
    hosts = 'name = "site.test"\nhosts = ["localhost"]'
    site = CONFIG.replace('hosts = ["site.test"]', hosts) % blog.url
    with run_nodes(tmp_path, blog, more=site, has_site=False) as [node]:
        wait_until_cached(node, len(PATHS))
        assert is_hit(node, PATHS[2], GZIP | {"Host": f"localhost:{node.edge.port}"})


@pytest.mark.slow
def test_checks_go_to_the_first_origin(tmp_path: Path, blog: Blog) -> None:
    with contextlib.closing(Blog()) as second:
        (config := tmp_path / "site.toml").write_text(CONFIG % f'{blog.url}", "{second.url}')
        with served(tmp_path, f"--config={config}") as node:
            wait_until_cached(node, len(PATHS))
        assert not second.request_counts.keys() & {"/sitemap.xml", *PATHS}


@pytest.mark.extended
def test_nonces_cause_no_purges_but_leave_no_older_copy(tmp_path: Path, blog: Blog) -> None:
    blog.texts["/"] = "old"
    blog.head = '<input type="hidden" name="token" value="NONCE">'
    with run_nodes(tmp_path, blog, 3) as nodes:
        wait_until_cached(nodes[0], len(blog.texts))
        # A page that moves to a starting node before the nonce is known can count as changed.
        changes = read_checks(nodes[0])["changes"]
        for _ in range(3):  # A node stores what it has requested several times.
            bodies = {request(node.edge, "GET", "/", headers=GZIP)[2] for node in nodes}

        def are_replaced() -> bool:
            current = {request(node.edge, "GET", "/", headers=GZIP)[2] for node in nodes}
            return current.isdisjoint(bodies)

        wait_until(are_replaced, "a probe has replaced all copies", poll_s=0.5)
        assert read_checks(nodes[0])["changes"] == changes


@pytest.mark.extended
def test_probe_that_ignores_a_difference_leaves_no_older_variant(
    tmp_path: Path, blog: Blog
) -> None:
    """An edit can be taken for a nonce, if it happens between two renderings of the page."""
    blog.texts["/"] = "old"
    blog.head = ' LANGUAGE <input type="hidden" name="token" value="NONCE">'
    blog.header_lines.append(b"Vary: Accept-Language")

    def read() -> bytes:
        """Request a variant as a crawler, which has no effect on the variant of the checks."""
        headers = GZIP | {"Accept-Language": "fr", "User-Agent": "Googlebot"}
        return request(node.edge, "GET", "/", headers=headers)[2]

    with run_nodes(tmp_path, blog) as (node,):
        wait_until_cached(node, len(blog.texts))
        wait_until(lambda: blog.checked.count("/") >= 3, "the nonce is known")
        blog.head = blog.head.replace("NONCE", "first")
        for _ in range(2):  # A visitor's fetch causes a check, which must precede the edit.
            wait_until(lambda: b"first" in read(), "the variant has the fixed token")
            blog.checked.clear()
            wait_until(lambda: "/" in blog.checked, "the page is checked")
        read()
        blog.head = blog.head.replace("first", "second")
        wait_until(lambda: b"second" in read(), "the variant has the edit", poll_s=0.5)


@pytest.mark.slow
def test_copy_in_another_encoding_is_no_change(tmp_path: Path, blog: Blog) -> None:
    blog.head = "<p>A text that is long enough to be compressed.</p>" * 100
    with run_nodes(tmp_path, blog, more='compression.encodings = ["zstd", "gzip"]') as (node,):
        wait_until_cached(node, len(PATHS))
        blog.texts["/new/"] = "old"
        for encoding in ("gzip, zstd", "gzip"):
            headers = BROWSER | {"Accept-Encoding": encoding}
            received = request(node.edge, "GET", "/new/", headers=headers)[1]
            assert received["content-encoding"] == encoding.split()[-1]
            blog.checked.clear()
            save(node)
            wait_until(lambda: "/new/" in blog.checked, "the page is checked")
            wait_until_cached(node, len(blog.texts))
        assert not any(each["pages"] for each in read_checks(node)["changes"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_variants_cause_no_change_and_all_show_an_edit(
    tmp_path: Path, blog: Blog, seed: int
) -> None:
    blog.head = " LANGUAGE " + "<p>A text that is long enough to be compressed.</p>" * 100
    blog.header_lines.append(b"Vary: Accept-Language")
    rng = random.Random(seed)
    views = [*product(PATHS, ["", "gzip", "br, gzip", "gzip, br, zstd"], ["de", "fr"])]
    codings: set[bytes | None] = set()

    def read(path: str, encodings: str, language: str) -> str:
        sent = BROWSER | {"Accept-Encoding": encodings, "Accept-Language": language}
        _, headers, body = request(node.edge, "GET", path, headers=sent)
        codings.add(coding := headers.get("content-encoding", "").encode() or None)
        text = DECODERS[coding]()(body).decode()
        assert f" {language} " in text
        return text.split()[0]

    more = 'compression.encodings = ["zstd", "br", "gzip"]'
    with run_nodes(tmp_path, blog, more=more) as (node,):
        wait_until_cached(node, len(PATHS))
        for _ in range(3):
            assert {read(*each) for each in rng.sample(views, 2 * len(PATHS))} == {"old"}
            blog.checked.clear()
            save(node)
            wait_until_checked(blog)
            wait_until_cached(node, len(PATHS))
        assert not any(each["pages"] for each in read_checks(node)["changes"])
        assert {read(*each) for each in rng.sample(views, len(views) // 2)} == {"old"}
        blog.texts = dict.fromkeys(PATHS, "new")
        save(node)
        wait_for_change(node, 1)
        wait_until(lambda: {read(*each) for each in views} == {"new"}, "all variants are new")
    assert codings == DECODERS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("ttl_source", ["origin", "rule"])
def test_one_view_reveals_a_site_in_a_subdirectory(
    tmp_path: Path, blog: Blog, ttl_source: str
) -> None:
    blog.texts = {f"/blog{path}": "old" for path in PATHS}
    blog.sitemap_path = "/blog/sitemap.xml"
    if ttl_source == "rule":  # The first view is then not stored.
        blog.header_lines = []
    with run_nodes(tmp_path, blog, more='ttl = [{ ttl = "1h" }]') as (node,):
        wait_until(lambda: (read_checks(node) or {}).get("skipped"), "the first probe has ended")
        view(node, f"/blog{PATHS[0]}", Referer="http://other.test/")
        wait_until_cached(node, len(PATHS))


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
def test_view_on_any_node_fetches_the_listed_link_of_a_site_that_is_too_large_to_check(
    tmp_path: Path, blog: Blog, count: int
) -> None:
    blog.texts |= {f"/page-{number}/": "old" for number in range(LISTED_MAX)}
    with run_nodes(tmp_path, blog, count) as nodes:
        numbers = iter(range(LISTED_MAX))

        def is_link_fetched(node: ServedNode, links: set[str]) -> bool:
            """View a new page with a new link. The node may not have the sitemap yet."""
            page, link = f"/page-{next(numbers)}/", f"/page-{next(numbers)}/"
            blog.texts[page] = f'old <a href="{link}">c</a>'
            view(node, page)
            links.add(link)
            return not links.isdisjoint(blog.checked)

        for node in nodes:
            wait_until(partial(is_link_fetched, node, set()), "a link is fetched", poll_s=0.5)
    assert b"/unsubscribe/" not in [each.target for each in blog.requests]
