"""What the headers of a PURGE request and the patterns of the admin API select."""

from __future__ import annotations

import pytest

from neuro.edge.sites.application_tags import make_all_tag
from neuro.engine.cache.purge_rule import PurgeInvalid, Selector, SelectorKind, parse_selector
from neuro.engine.http.headers import Headers
from neuro.features.purge.request_parser import PurgeRequest, parse_method, parse_selectors

URL = "http://site.test/a"


def parse(headers: dict[str, str], *, url: str = URL, is_ban: bool = False) -> PurgeRequest:
    lines = tuple((name.encode(), value.encode()) for name, value in headers.items())
    return parse_method(url, Headers(lines), [b"x-tags"], is_ban=is_ban)


@pytest.mark.parametrize("is_ban", [False, True])
@pytest.mark.parametrize(
    ("kind", "text"),
    [("url", URL), ("prefix", URL), ("host", "site.test"), ("tag", "t"), ("all", "")],
)
def test_explicit_kind_overrides_the_tag_header_of_a_site(
    kind: str, text: str, is_ban: bool
) -> None:
    request = parse({"NeuroCache-Purge": kind, "Cache-Tag": "t", "X-Tags": "x"}, is_ban=is_ban)
    assert request == PurgeRequest((parse_selector(kind, text),), is_soft=False, is_dry_run=False)


def test_request_without_a_tag_header_purges_its_url_unless_it_is_a_ban() -> None:
    assert parse({}).selectors == (parse_selector("url", URL),)
    with pytest.raises(PurgeInvalid, match="BAN is supported only for tags"):
        parse({}, is_ban=True)


def test_wildcard_in_a_tag_header_selects_all_responses_with_that_header() -> None:
    all_tag = Selector(SelectorKind.TAG, make_all_tag(b"x-tags"))
    assert parse({"X-Tags": ".*"}).selectors == (all_tag,)


@pytest.mark.parametrize(
    ("headers", "message"),
    [
        ({"NeuroCache-Purge": "tag"}, "no tags to purge"),
        ({"NeuroCache-Purge-Soft": "yes"}, "expected 0 or 1"),
        ({"X-Purge-Method": "tags"}, "invalid `X-Purge-Method`"),
    ],
)
def test_invalid_header_is_rejected(headers: dict[str, str], message: str) -> None:
    with pytest.raises(PurgeInvalid, match=message):
        parse(headers)


@pytest.mark.parametrize("suffix", ["*", ".*", "(.*)$"])
def test_final_wildcard_selects_a_prefix(suffix: str) -> None:
    expected = (parse_selector("prefix", URL),)
    assert parse_selectors([URL + suffix]) == expected
    assert parse({"NeuroCache-Purge": "prefix"}, url=URL + suffix).selectors == expected


def test_any_other_wildcard_is_rejected() -> None:
    with pytest.raises(PurgeInvalid, match="only at the end"):
        parse_selectors([f"{URL}*/b"])
    with pytest.raises(PurgeInvalid, match="not supported in a tag"):
        parse_selectors(tags=["a*"])


def test_plugin_pattern_with_an_escaped_character_selects_a_prefix() -> None:
    assert parse({}, url=rf"{URL}\.b.*").selectors == (parse_selector("prefix", f"{URL}.b"),)
