"""Background checks from outside: first requests, edits and purges, on one node and three."""

from __future__ import annotations

import contextlib
import signal
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from neuro.features.purge.cluster_purge import APPLIED_WAIT_S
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
checks = { origin_percent = 5, edit_paths = ["/admin/*"] }
stale = [{ outdated_max = "1/1000" }]
"""
PATHS = [f"/post-{letter}/" for letter in "abcdefghijkl"]
BROWSER = {"Host": "site.test", "User-Agent": "Mozilla/5.0", "Accept": "text/html"}


class Blog(RecordingOrigin):
    """A site with a sitemap, whose pages link to a listed page and to an action."""

    def __init__(self) -> None:
        super().__init__()
        self.texts = dict.fromkeys(PATHS, "old")
        self.checked: list[str] = []  # All page requests. Tests wait only for unviewed pages.
        self.has_had_concurrent_checks = False
        self.default, self._checking = self._respond, threading.Lock()

    def _respond(self, request: RecordedRequest) -> None:
        path = request.target.decode()
        if not request.get(b"user-agent"):
            request.respond(b"firewall", status=b"403 Forbidden")
        elif request.method == b"POST":
            request.respond(b"", b"Location: /admin/", status=b"302 Found")
        elif path == "/sitemap.xml":
            urls = "".join(
                f"<url><loc>http://site.test{each}</loc></url>" for each in [*self.texts]
            )
            request.respond(f"<urlset>{urls}</urlset>".encode(), b"Content-Type: text/xml")
        elif (text := self.texts.get(path)) is None:
            request.respond(b"gone", status=b"404 Not Found")
        else:
            if request.get(b"neurocache-purpose"):
                self.has_had_concurrent_checks |= self._checking.locked()
                with self._checking:
                    time.sleep(0.005)
            self.checked.append(path)
            body = f'{text} <a href="/unsubscribe/">a</a><a href="{PATHS[1]}">b</a>'.encode()
            caching = b"Cache-Control: max-age=3600, stale-while-revalidate=3600"
            request.respond(body, b"Content-Type: text/html", caching)


@pytest.fixture
def blog() -> Iterator[Blog]:
    with contextlib.closing(Blog()) as running:
        yield running


@contextlib.contextmanager
def run_nodes(directory: Path, blog: Blog, count: int = 1) -> Iterator[Sequence[ServedNode]]:
    (config := directory / "site.toml").write_text(CONFIG % blog.url)
    if count > 1:
        with run_sharing_cluster(
            directory, blog, node_args=lambda _: [f"--config={config}"]
        ) as cluster:
            yield [*cluster.nodes.values()]
        return
    (token := directory / "purge.token").write_text(TOKEN)
    with served(directory, f"--config={config}", f"--set=admin.purge_token_file={token}") as node:
        yield [node]


def view(node: ServedNode, path: str) -> str:
    return request(node.edge, "GET", path, headers=BROWSER)[2].decode().split()[0]


def save(node: ServedNode, path: str = "/admin/save") -> None:
    assert request(node.edge, "POST", path, b"", BROWSER | {"Cookie": "session=1"})[0] == 302


def save_and_expect(
    editor: ServedNode, nodes: Sequence[ServedNode], page: str, text: str, path: str = "/admin/save"
) -> None:
    """Require the text at once, unless a stall has used up the time for which a save waits."""
    started_s = time.monotonic()
    save(editor, path)
    if time.monotonic() - started_s >= APPLIED_WAIT_S:
        wait_until(lambda: all(view(node, page) == text for node in nodes), "the edit arrives")
    assert {view(node, page) for node in nodes} == {text}


def read_checks(node: ServedNode) -> Any:
    return node.get_private_json("/api/v1/page-views?site=site.test")["sites"][0]["checks"]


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
    assert blog.request_counts.keys() == {"/robots.txt", "/sitemap.xml", *PATHS}
    assert not blog.has_had_concurrent_checks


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


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.extended)])
def test_no_node_serves_an_old_page_after_a_save(tmp_path: Path, blog: Blog, count: int) -> None:
    with run_nodes(tmp_path, blog, count) as nodes:
        wait_until_checked(blog)
        for version in ("old", "second", "third"):
            blog.texts[PATHS[-1]] = version
            save_and_expect(nodes[0], nodes, PATHS[-1], version)
        blog.texts = dict.fromkeys([*PATHS[1:], "/published/"], "menu")
        blog.checked.clear()
        save_and_expect(nodes[-1], nodes, PATHS[0], "gone")
        wait_until_checked(blog)
        assert {view(node, path) for node in nodes for path in blog.texts} == {"menu"}


@pytest.mark.slow
def test_edit_at_an_unknown_path_is_found_and_remembered(tmp_path: Path, blog: Blog) -> None:
    with run_nodes(tmp_path, blog) as [node]:
        wait_until_checked(blog)
        wait_until(lambda: read_checks(node)["checks"] == len(blog.requests), "all are recorded")
        assert view(node, PATHS[-1]) == "old"
        blog.texts[PATHS[-1]] = "a-second-version"
        save(node, "/wiki.php")
        wait_until(lambda: read_checks(node)["edits"], "the change is found")
        node.replace_worker()
        assert view(node, PATHS[0]) == "old"
        blog.texts[PATHS[0]] = "third"
        save_and_expect(node, [node], PATHS[0], "third", "/wiki.php")


@pytest.mark.extended
def test_edits_reach_pages_that_were_cached_before_the_checks(tmp_path: Path, blog: Blog) -> None:
    (config := tmp_path / "site.toml").write_text((CONFIG % blog.url).partition("checks")[0])
    with served(tmp_path, f"--config={config}") as node:
        assert {view(node, path) for path in PATHS} == {"old"}
        blog.texts[PATHS[0]] = "second"
        config.write_text(CONFIG % blog.url)
        node.signal(signal.SIGHUP)
        wait_until(lambda: view(node, PATHS[0]) == "second", "the page is fetched again")
        blog.texts[PATHS[0]] = "third"
        save_and_expect(node, [node], PATHS[0], "third")


@pytest.mark.extended
def test_page_that_is_published_during_its_check_is_checked_again(
    tmp_path: Path, blog: Blog
) -> None:
    def respond_late(request: RecordedRequest) -> None:
        blog.responses.clear()
        blog.hold()
        request.respond(b"gone", status=b"404 Not Found")

    blog.responses[PATHS[0].encode()] = respond_late
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(blog.held.is_set, "the check has begun")
        save(node)
        blog.gate.set()
        wait_until_checked(blog)


@pytest.mark.slow
def test_429_pauses_the_checks(tmp_path: Path, blog: Blog) -> None:
    busy = build_response(b"", b"Retry-After: 600", status=b"429 Too Many Requests")
    blog.responses = dict.fromkeys(map(str.encode, PATHS), busy)
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: read_checks(node)["state"] == "paused", "paused")
        save(node)
        assert read_checks(node)["state"] == "paused"
    assert sum(blog.request_counts[path] for path in PATHS) == 1


@pytest.mark.extended
def test_of_a_huge_sitemap_only_the_links_of_viewed_pages_are_fetched(
    tmp_path: Path, blog: Blog
) -> None:
    blog.texts |= {f"/archive/{number}/": "old" for number in range(20_000)}
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: view(node, PATHS[0]) and PATHS[1] in blog.checked, "fetched", poll_s=0.2)
    assert blog.request_counts.keys() == {"/robots.txt", "/sitemap.xml", *PATHS[:2]}


@pytest.mark.extended
def test_checks_follow_the_port_of_visitors_and_report_failures(tmp_path: Path, blog: Blog) -> None:
    blog.responses = {b"/denied/by/the/origin/": build_response(b"", status=b"403 Forbidden")}
    blog.texts["/denied/by/the/origin/"] = ""
    with run_nodes(tmp_path, blog) as [node]:
        wait_until(lambda: "status 403" in read_checks(node)["sitemap_detail"], "it is reported")
        request(node.edge, "GET", PATHS[0], headers=BROWSER | {"Host": "site.test:8080"})
        wait_until(lambda: blog.request_counts["/denied/by/the/origin/"] > 1, "it is tried again")
        assert read_checks(node)["pages"] == len(blog.texts)


@pytest.mark.slow
def test_warming_passes_a_firewall_that_requires_a_user_agent(tmp_path: Path, blog: Blog) -> None:
    (config := tmp_path / "site.toml").write_text((CONFIG % blog.url).partition("checks")[0])
    with served(tmp_path, f"--config={config}") as node:
        start_ctl(node, "warm", f"http://site.test{PATHS[0]}").communicate()
    assert PATHS[0] in blog.checked
