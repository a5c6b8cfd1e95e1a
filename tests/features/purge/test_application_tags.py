"""`[site.purge]`: tags and purge requests in the formats of Magento and Drupal."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from neuro.config.sites.purge import PurgeConfig
from neuro.engine.cache.purge_rule import PurgeInvalid
from neuro.engine.http.headers import Headers
from neuro.features.purge.request_parser import parse_method
from tests.support.node_process import ServedNode, request, served
from tests.support.recording_origin import RecordingOrigin, build_response

if TYPE_CHECKING:
    from collections.abc import Iterator

SITES = """
[admin]
purge_from = ["127.0.0.1"]

[[site]]
hosts = ["shop.test"]
origins = ["http://127.0.0.1:{port}"]
purge = {{ tag_header = "X-Magento-Tags", request_header = "X-Magento-Tags-Pattern" }}

[[site]]
hosts = ["drupal.test"]
origins = ["http://127.0.0.1:{port}"]
purge = {{ tag_header = "Purge-Cache-Tags" }}
"""


def list_products(first: int, count: int) -> bytes:
    tags = (b"cat_p_%d" % number for number in range(first, first + count))
    return b"X-Magento-Tags: store," + b",".join(tags)


PAGES = {
    "shop.test/one": list_products(1, 1),
    "shop.test/ten": list_products(10, 1),
    "shop.test/category": list_products(1_000, 900),
    "shop.test/overflow": list_products(5_000, 3_000),
    "shop.test/logo": b"X-Static: 1",
    "drupal.test/node": b"Purge-Cache-Tags: config:system.site node:1 rendered",
    "drupal.test/list": b"Purge-Cache-Tags: node:12 node_list",
}


@pytest.fixture(scope="module")
def origin() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as running:
        for url, line in PAGES.items():
            path = url[url.index("/") :].encode()
            running.responses[path] = build_response(b"page", b"Cache-Control: max-age=600", line)
        running.responses[b"/cart"] = build_response(
            b"cart", b"Cache-Control: no-store", list_products(1, 1)
        )
        yield running


@pytest.fixture(scope="module")
def node(origin: RecordingOrigin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("tags")
    (directory / "sites.toml").write_text(SITES.format(port=origin.port))
    with served(directory, "--no-cluster", "--config", str(directory / "sites.toml")) as running:
        yield running


def is_hit(node: ServedNode, url: str) -> bool:
    """Request a URL, and check that its tags do not reach the client."""
    host, _, path = url.partition("/")
    status, headers, _ = request(node.edge, "GET", f"/{path}", headers={"Host": host})
    assert status == 200
    assert not {"x-magento-tags", "purge-cache-tags", "surrogate-key"} & set(headers)
    return "; hit" in headers["cache-status"]


@pytest.mark.parametrize(
    ("method", "header", "value", "purged"),
    [
        ("PURGE", "X-Magento-Tags-Pattern", "((^|,)cat_p_1(,|$))", "one overflow"),
        ("PURGE", "X-Magento-Tags-Pattern", "((^|,)cat_p_10(,|$))|((^|,)cat_p_1899(,|$))", "ten category overflow"),
        ("PURGE", "X-Magento-Tags-Pattern", "((^|,)cat_p_7999(,|$))", "overflow"),
        ("PURGE", "X-Magento-Tags-Pattern", "|".join(f"((^|,)cat_p_{n}(,|$))" for n in range(10, 400)), "ten overflow"),
        ("PURGE", "X-Magento-Tags-Pattern", ".*", "one ten category overflow"),
        ("BAN", "Purge-Cache-Tags", "node:1", "node"),
        ("BAN", "Purge-Cache-Tags", "config:system.site|node_list", "node list"),
    ],
    ids=lambda value: value[:40],
)  # fmt: skip
def test_purge_removes_exactly_the_tagged_pages(
    node: ServedNode, origin: RecordingOrigin, method: str, header: str, value: str, purged: str
) -> None:
    for url in PAGES:
        is_hit(node, url)
    assert all(is_hit(node, url) for url in PAGES)
    # The `Host` header is the node's address, as in Magento's requests.
    assert request(node.edge, method, "/", headers={header: value})[0] == 200
    assert [url.partition("/")[2] for url in PAGES if not is_hit(node, url)] == purged.split()
    assert {each.method for each in origin.requests} == {b"GET"}


def test_uncacheable_responses_do_not_reveal_tags(node: ServedNode) -> None:
    # The engine would handle the later requests itself if it had a template for the response.
    assert not any(is_hit(node, "shop.test/cart") for _ in range(8))


def test_ban_needs_authorization_and_a_configured_header(node: ServedNode) -> None:
    is_hit(node, "drupal.test/node")
    tags = {"Host": "drupal.test", "Purge-Cache-Tags": "node:1"}
    assert request(node.edge, "BAN", "/", headers=tags, client="127.0.0.2")[0] in (401, 403)
    status, _, body = request(node.edge, "BAN", "/node", headers={"Host": "drupal.test"})
    assert (status, b"`purge-cache-tags`" in body) == (400, True)
    assert is_hit(node, "drupal.test/node")


def parse(value: str) -> list[bytes]:
    headers = Headers([(b"Cache-Tags", value.encode())])
    selectors = parse_method("http://a/", headers, [b"cache-tags"]).selectors
    return [each.text for each in selectors if not each.text.startswith(b"neurocache:")]


@pytest.mark.parametrize(
    "value",
    ["a.b c", "a.b, c", "a.b|c|c", r"(^|,)(a\.b|c)(,|$)", r"((^|\,)a\.b($|\,))|((^|\,)c($|\,))", r"(^|\s)a.b(\s|$)|\bc\b"],
)  # fmt: skip
def test_lists_of_tags_are_recognized(value: str) -> None:
    assert parse(value) == [b"a.b", b"c"]


@pytest.mark.parametrize(
    "value", ["", "()", "node:.*", "a|b+", "cat_(1|2)", "(a|b)_1", r"node:\d", "^a", "a[12]", "a?"]
)
def test_other_patterns_are_rejected(value: str) -> None:
    with pytest.raises(PurgeInvalid):
        parse(value)


@pytest.mark.parametrize(
    ("config", "key"),
    [
        (PurgeConfig(request_header="Tags"), "request_header"),
        (PurgeConfig(tag_header="Via"), "tag_header"),
    ],
)
def test_settings_that_cannot_work_are_rejected(config: PurgeConfig, key: str) -> None:
    assert [found for found, _ in config.find_errors()] == [key]
