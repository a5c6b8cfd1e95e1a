"""`ctl warm`, its sitemaps, and the fetches of popular pages after a purge."""

from __future__ import annotations

import gzip
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from neuro.cli.ctl import sitemap_download
from neuro.cli.ctl.sitemap_download import SitemapInvalid, read_sitemap
from neuro.edge.parsing import sitemaps
from neuro.util.url_encoding import encode_url
from tests.support.node_process import ServedNode, request, served, start_ctl, wait_until
from tests.support.purge_client import TOKEN, purge
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.sharing import (
    run_sharing_cluster,
)

SITE = "http://site.test"
CONFIG = """
[[site]]
hosts = ["site.test"]
origins = ["%s"]
compression.encodings = ["zstd", "br", "gzip"]
bypass = [{ path = ["/admin"] }]
"""


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    def respond(request: RecordedRequest) -> None:
        caching = b"Cache-Control: max-age=3600, stale-while-revalidate=3600"
        tag = b"Surrogate-Key: " + request.target[1:]
        request.respond(b"<p>text" * 300, b"Content-Type: text/html", caching, tag)

    with RecordingOrigin() as running:
        running.default = respond
        running.responses[b"/private"] = build_response(b"", b"Cache-Control: private")
        running.responses[b"/gone"] = build_response(b"", status=b"404 Not Found")
        yield running


@pytest.fixture
def node(tmp_path: Path, origin: RecordingOrigin) -> Iterator[ServedNode]:
    (config := tmp_path / "site.toml").write_text(CONFIG % origin.url)
    (token := tmp_path / "purge.token").write_text(TOKEN)
    with served(tmp_path, f"--config={config}", f"--set=admin.purge_token_file={token}") as running:
        yield running


def make_sitemap(*urls: str, is_index: bool = False) -> bytes:
    root, item = ("sitemapindex", "sitemap") if is_index else ("urlset", "url")
    image = "<image:image><image:loc>ignored</image:loc></image:image>"
    items = "".join(f"<{item}><loc>\n{url} </loc>{image}</{item}>" for url in urls)
    return f'\ufeff\n<?xml version="1.0"?><{root} xmlns="urn:a">{items}</{root}>'.encode()


def view(node: ServedNode, path: str, client: int = 1, encodings: str = "gzip, br, zstd") -> str:
    headers = {"Host": "site.test", "User-Agent": "Mozilla/5.0", "Accept-Encoding": encodings}
    response = request(node.edge, "GET", path, headers=headers, client=f"127.0.{client}.1")
    return response[1]["cache-status"]


def post_warm(node: ServedNode, path: str, token: str = TOKEN) -> Any:
    body, headers = json.dumps({"url": SITE + path}).encode(), {"Authorization": f"Bearer {token}"}
    return json.loads(request(node.admin, "POST", "/api/v1/warm", body, headers)[2])


def read(node: ServedNode, endpoint: str) -> Any:
    return node.get_json(f"/api/v1/{endpoint}")[1]


@pytest.mark.slow
def test_sitemap_is_warmed_for_all_browsers_and_problems_are_listed(
    node: ServedNode, origin: RecordingOrigin
) -> None:
    paths = ("/a", "/a#top", "/café?a=1&amp;b=2", "/private", "/gone", "/admin")
    pages = make_sitemap(*(SITE + path for path in paths), f"{origin.url}/proxied", "nonsense")
    index = make_sitemap(f"{origin.url}/pages.gz", f"{origin.url}/index", is_index=True)
    origin.responses[b"/pages.gz"] = build_response(gzip.compress(pages))
    origin.responses[b"/index"] = build_response(index)
    command = start_ctl(node, "warm", f"--sitemap={origin.url}/index", "--json")
    report = json.loads(command.communicate()[0])
    assert (command.returncode, report["fetched"]) == (1, 2)
    assert {each["url"].rpartition("/")[2]: each["result"] for each in report["problems"]} == {
        **dict.fromkeys(("private", "admin"), "uncacheable"),
        **dict.fromkeys(("gone", "proxied", "nonsense"), "failed"),
    }
    for encodings in ("gzip, deflate", "gzip, deflate, br", "gzip, deflate, br, zstd"):
        assert "; hit" in view(node, "/caf%C3%A9?a=1&b=2", encodings=encodings)
    assert post_warm(node, "/a")["result"] == "fresh"
    assert post_warm(node, "/b", token="wrong")["code"] == "wrong_token"
    assert [*map(origin.count, (b"/a", b"/b", b"/admin", b"/proxied"))] == [1, 0, 0, 0]
    purge(node, urls=[f"{SITE}/a"], soft=True)
    assert (post_warm(node, "/a")["result"], origin.count(b"/a")) == ("fetched", 2)


@pytest.mark.slow
def test_only_popular_pages_are_fetched_after_each_kind_of_purge(
    node: ServedNode, origin: RecordingOrigin
) -> None:
    for client in range(1, 6):
        view(node, "/one-client")
        for path in ("/url", "/prefix/a", "/tag", "/host"):
            view(node, path, client)
    wait_until(lambda: read(node, "prediction")["requests"]["learned"] == 25, "all are recorded")
    purge(node, urls=[f"{SITE}/url"], prefixes=[f"{SITE}/prefix/"], tags=["tag", "one-client"])
    wait_until(lambda: read(node, "prediction")["purged"]["fetched"] == 3, "three are fetched")
    assert [*map(origin.count, (b"/url", b"/prefix/a", b"/tag", b"/host"))] == [2, 2, 2, 1]
    purge(node, hosts=["site.test"])
    wait_until(lambda: read(node, "prediction")["purged"]["fetched"] == 7, "all four are fetched")
    savings = read(node, "analytics?span=hour")["savings"]
    assert (savings["requests"], savings["origin_requests"], savings["prefetches"]) == (25, 12, 7)
    assert origin.count(b"/one-client") == 1
    assert "; hit" in view(node, "/host")


@pytest.mark.extended
def test_cluster_fetches_a_warmed_or_purged_page_once_and_sums_its_origin_requests(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    paths = [f"/{name}" for name in "abcdef"]
    with run_sharing_cluster(tmp_path, origin, "raft") as cluster:
        first, second, third = cluster.nodes.values()
        assert [post_warm(first, path)["result"] for path in paths] == ["fetched"] * 6
        assert post_warm(first, "/gone") == {"result": "failed", "reason": "status 404"}
        for node in (first, second):
            for path in paths:
                for client in range(1, 7):
                    view(node, path, client)
        wait_until(lambda: read(first, "prediction")["requests"]["learned"] == 36, "recorded")
        assert [origin.count(path.encode()) for path in paths] == [1] * 6
        purge(third, hosts=["site.test"])
        wait_until(lambda: all(origin.count(path.encode()) > 1 for path in paths), "fetched again")
        for path in paths:
            view(third, path)
        assert [origin.count(path.encode()) for path in paths] == [2] * 6
        wait_until(
            lambda: read(first, "analytics?span=hour")["savings"]["origin_requests"] == 13, "summed"
        )


def test_list_of_urls_is_encoded_as_by_a_browser(tmp_path: Path) -> None:
    (file := tmp_path / "urls").write_bytes("# Note\r\n\nhttp://bücher.test:81/ü %2F#a\n".encode())
    (url,) = read_sitemap(str(file))
    assert encode_url(url) == "http://xn--bcher-kva.test:81/%C3%BC%20%2F"


@pytest.mark.parametrize(
    ("reason", "content"),
    [
        ("not a sitemap", b"<html></html>"),
        ("DOCTYPE", b'<!DOCTYPE urlset [<!ENTITY a "b">]><urlset/>'),
        ("no element found", b"<urlset><url>"),
        ("ended before", gzip.compress(b"text", mtime=0)[:-4]),
        ("larger than", gzip.compress(bytes(5_000), mtime=0)),
        ("more than 2 URLs", make_sitemap("a", "b", "c")),
        ("not an HTTP URL", make_sitemap("/etc/passwd", is_index=True)),
        ("same host", make_sitemap("http://169.254.169.254/", is_index=True)),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_sitemap_is_rejected(
    origin: RecordingOrigin, monkeypatch: pytest.MonkeyPatch, reason: str, content: bytes
) -> None:
    monkeypatch.setattr(sitemaps, "BYTES_MAX", 4_096)
    monkeypatch.setattr(sitemap_download, "URLS_MAX", 2)
    origin.responses[b"/map"] = build_response(content)
    with pytest.raises(SitemapInvalid, match=reason):
        read_sitemap(f"{origin.url}/map")


def test_path_and_query_are_encoded_as_by_a_browser() -> None:
    assert encode_url("http://a.test/o'{b}?q=o'{b}") == "http://a.test/o'%7Bb%7D?q=o%27{b}"


def test_page_that_has_just_been_reported_as_unpublished_is_warmed(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    origin.responses[b"/orphan"] = build_response(b"page", b"Content-Type: text/html")
    (config := tmp_path / "site.toml").write_text(CONFIG % origin.url + 'recipe = "website"')
    (token := tmp_path / "purge.token").write_text(TOKEN)
    with served(tmp_path, f"--config={config}", f"--set=admin.purge_token_file={token}") as node:
        assert "detail=unpublished" in view(node, "/orphan")
        assert post_warm(node, "/orphan")["result"] == "fetched"
        assert "; hit" in view(node, "/orphan")
