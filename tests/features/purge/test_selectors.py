"""Purge selectors: their syntax and what they match."""

from __future__ import annotations

from typing import Any

import pytest

from neuro.cli.ctl.purge import _print_result
from neuro.engine.cache.key import primary_of, variant_key
from neuro.engine.cache.purge_rule import PurgeInvalid, parse_selector
from neuro.engine.explain_query import parse_explain_query
from neuro.engine.http.caching import parse_tags
from neuro.engine.http.headers import Headers
from neuro.features.purge.request_parser import parse_method, parse_selectors
from tests.engine.cache.decisions import variant_suffix

RESPONSE: Any = {
    "sequence": 7,
    "soft": False,
    "dry_run": False,
    "objects": 0,
    "bytes": 0,
    "sample": [],
}


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        ("url", "HTTP://Example.ORG", b"http://example.org/"),
        ("url", "https://example.org:443/a?b#c", b"http://example.org/a?b"),
        ("url", "http://example.org:443/", b"http://example.org:443/"),
        ("url", "http://example.org.:80?q", b"http://example.org/?q"),
        ("url", "http://[::1]:8080/x", b"http://[::1]:8080/x"),
        ("host", "Example.org", b"example.org"),
        ("host", "example.org:8080", b"example.org:8080"),
        ("tag", "a.*b", b"a.*b"),
    ],
)
def test_a_selector_is_the_key_that_the_engine_makes(kind: str, text: str, expected: bytes) -> None:
    assert parse_selector(kind, text).text == expected


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("url", "/x"),
        ("url", "http://"),
        ("url", "http://u@h/"),
        ("url", "http://h:x/"),
        ("url", "http://h/ x"),
        ("url", "http://h/\u00e9"),
        ("url", "http://h/" + "x" * 17_000),
        ("host", "h/x"),
        ("host", ""),
        ("tag", "a b"),
        ("tag", "a,b"),
        ("tag", "x" * 1_025),
        ("regex", ".*"),
    ],
)
def test_malformed_selector_is_rejected(kind: str, text: str) -> None:
    with pytest.raises(PurgeInvalid):
        parse_selector(kind, text)


def test_a_host_is_meant_on_every_port_but_never_as_a_prefix_of_another() -> None:
    host = parse_selector("host", "a.example")
    assert host.matches(b"http://a.example/x", ())
    assert host.matches(b"http://a.example:8080/x", ())
    assert not host.matches(b"http://a.example.org/x", ())
    assert not parse_selector("host", "a.example:81").matches(b"http://a.example:8080/", ())
    assert not parse_selector("all", "").matches(b"cache:/cache/x", ())


def test_primary_keys_are_found_in_variant_keys_that_imitate_separators() -> None:
    for value in (None, b"", b"-", b"4:gzip", b"10:http://b/y", b":::"):
        key = variant_key(b"http://a/x", 7, variant_suffix((b"a", b"b"), (value, value)))
        assert key is not None
        assert primary_of(key) == b"http://a/x"


def test_tags_come_from_both_headers_and_are_bounded() -> None:
    headers = Headers(
        [(b"Surrogate-Key", b"a  b\tc"), (b"Cache-Tag", b"d,e, a"), (b"Cache-Tag", b"x" * 1_025)]
    )
    assert parse_tags(headers) == (b"a", b"b", b"c", b"d", b"e")
    many = Headers([(b"Cache-Tag", b",".join(b"t%d" % number for number in range(5_000)))])
    assert len(parse_tags(many)) == 1_000


@pytest.mark.parametrize("count", [0, 501])
def test_purge_with_no_or_too_many_selectors_is_rejected(count: int) -> None:
    with pytest.raises(PurgeInvalid):
        parse_selectors(hosts=["h"] * count, tags=["t"] * count)


# -- Output of `neurocache ctl purge`.


@pytest.mark.parametrize(
    ("nodes", "told"),
    [
        (None, "purge 7: 0 objects purged\n"),
        ({"applied": [1], "pending": [], "down": []}, "purge 7: 0 objects purged\n"),
        (
            {"applied": [1, 2], "pending": [], "down": [3]},
            "purge 7: 0 objects purged on this node; applied on 2 of 3 nodes, not on 3 (down)\n",
        ),
    ],
)
def test_cluster_purge_is_not_reported_as_empty(
    nodes: object, told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Other nodes may have held objects that the queried node did not."""
    _print_result("plain", RESPONSE | {"nodes": nodes})
    assert capsys.readouterr().out == told


REGEX = ((b"X-Purge-Method", b"regex"),)


@pytest.mark.parametrize(
    ("target", "lines", "kind", "path"),
    [
        ("/.*", REGEX, "prefix", "/"),
        ("/index.php/tag/a-b/.*", REGEX, "prefix", "/index.php/tag/a-b/"),
        (r"/a\.b/(.*)$", REGEX, "prefix", "/a.b/"),
        ("/.*", (), "prefix", "/"),
        ("/blog/*", (), "prefix", "/blog/"),
        ("/?p=1", ((b"X-Purge-Method", b"default"),), "url", "/?p=1"),
        ("/a*", ((b"X-Purge-Method", b"exact"),), "url", "/a*"),
        ("/a*", ((b"NeuroCache-Purge", b"url"),), "url", "/a*"),
    ],
)
def test_plugins_for_other_caches_purge_what_they_mean(
    target: str, lines: tuple[tuple[bytes, bytes], ...], kind: str, path: str
) -> None:
    requested = parse_method(f"http://[::1]{target}", Headers(lines))
    assert requested.selectors == (parse_selector(kind, f"http://[::1]{path}"),)


@pytest.mark.parametrize(
    ("target", "lines"),
    [
        *((target, REGEX) for target in ("/a", "/(a|b)/.*", "/.*/feed/.*", r"/\d.*", "/a?.*")),
        ("/.*/feed/.*", ()),
        ("/*.css*", ()),
        ("/", ((b"X-Purge-Method", b"tags"),)),
        ("/", REGEX * 2),
        ("/", ((b"NeuroCache-Purge", b"all"),) * 2),
        ("/", ((b"X-Purge-Regex", b".*"),)),
        ("/", ((b"X-Magento-Tags-Pattern", b".*"),)),
        ("/", ((b"Surrogate-Key", b"front"),)),
    ],
)
def test_a_purge_that_is_not_understood_is_not_taken_for_one_of_its_url(
    target: str, lines: tuple[tuple[bytes, bytes], ...]
) -> None:
    with pytest.raises(PurgeInvalid, match="prefix"):
        parse_method(f"http://h{target}", Headers(lines))


def test_typed_urls_select_what_clients_send() -> None:
    typed, host = "http://bücher.test/é x", "xn--bcher-kva.test"
    sent = [f"http://{host}/%C3%A9%20x", f"http://{host}/%c3%a9%20x"]
    assert parse_selectors([typed], [typed], ["bücher.test"]) == parse_selectors(sent, sent, [host])
    assert parse_explain_query(typed) == parse_explain_query(sent[0])
    assert parse_explain_query("http://h/{a}?'").target == b"/{a}?'"
    for mistake in ("http://h/a ", "http://h/a http://h/b", "http://h/é\n", "http://h/\udce9"):
        with pytest.raises(PurgeInvalid):
            parse_selectors([mistake])
