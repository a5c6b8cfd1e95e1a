"""Parsing of purge requests: the admin API's JSON document and the PURGE method's headers."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.edge.sites.application_tags import make_all_tag, make_overflow_tag
from neuro.engine.cache.purge_rule import (
    SELECTORS_MAX,
    PurgeInvalid,
    Selector,
    SelectorKind,
    parse_selector,
)
from neuro.engine.http.caching import parse_tags
from neuro.util.key_parts import split_key
from neuro.util.url_encoding import encode_typed_url, list_url_spellings

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.engine.http.headers import Headers

BODY_BYTES_MAX: Final = 4 << 20
SOFT: Final = b"neurocache-purge-soft"
DRY_RUN: Final = b"neurocache-purge-dry-run"
PURGE_KIND: Final = b"neurocache-purge"
_FOREIGN_HEADERS: Final = (
    b"cache-tag cache-tags purge-cache-tags surrogate-key x-ban-regex x-ban-url x-cache-tags "
    b"x-cache-tags-pattern x-magento-tags-pattern x-purge-regex xkey xkey-purge xkey-softpurge"
).split()
"""Headers with which plugins for other caches select something other than the request URL."""
_PREFIX_PATTERN: Final = re.compile(r"((?:[^\\^$*+?()\[\]{}|]|\\\W)*)(?:\.\*|\(\.\*\))\$?")
"""Matches a regular expression that only specifies a URL prefix. Dots are taken literally."""
_TAG_BOUNDARY: Final = re.compile(r"\(\^\|\\?[, s]\)|\(\\?[, s]\|\$\)|\(\$\|\\?[, s]\)|\\b")
"""Matches the anchors that applications put around a tag, such as `(^|,)` and `(,|$)`."""
_LITERAL_TAG: Final = re.compile(r"(?:[^\\^$*+?()\[\]{}]|\\\W)+")
_HINT: Final = "set the `NeuroCache-Purge` header to url, prefix, host, tag or all"


@dataclass(frozen=True, slots=True)
class PurgeRequest:
    """A parsed purge request: its selectors, and whether it is soft or a dry run."""

    selectors: tuple[Selector, ...]
    is_soft: bool = False
    is_dry_run: bool = False


def parse_selectors(
    urls: Sequence[str] = (),
    prefixes: Sequence[str] = (),
    hosts: Sequence[str] = (),
    tags: Sequence[str] = (),
    *,
    is_all: bool = False,
) -> tuple[Selector, ...]:
    """Parse the selectors of a purge request to the admin API. URLs need not be encoded.

    Raises:
        PurgeInvalid: A selector is invalid, or there are none or too many.
    """
    urls = [spelling for url in urls for spelling in list_url_spellings(url)]
    prefixes = [spelling for url in prefixes for spelling in list_url_spellings(url)]
    hosts = [encode_typed_url(f"http://{host}").removeprefix("http://") for host in hosts]
    lists = {"url": urls, "prefix": prefixes, "host": hosts, "tag": tags}
    if is_all:
        lists["all"] = [""]
    count = sum(map(len, lists.values()))
    if not 0 < count <= SELECTORS_MAX:
        raise PurgeInvalid(
            f"invalid purge request: expected 1 to {SELECTORS_MAX} URLs, prefixes, hosts or tags, "
            f"got {count}"
        )
    return tuple(_parse_pattern(kind, text) for kind, texts in lists.items() for text in texts)


def _parse_pattern(kind: str, text: str) -> Selector:
    """Parse a selector. A URL or prefix that ends with `*` or `.*` selects by prefix.

    Raises:
        PurgeInvalid: The text has any other `*`. Taken literally, it would purge nothing.
    """
    selector = parse_selector(kind, text)
    if b"*" not in selector.text:
        return selector
    if selector.kind in (SelectorKind.HOST, SelectorKind.TAG):
        raise PurgeInvalid(
            f"`*` is not supported in a {kind}: `{text[:80]}`; name each {kind}, or purge all"
        )
    prefix = re.sub(rb"(\.?\*|\(\.\*\))\$?$", b"", selector.text)
    if b"*" in prefix:
        raise PurgeInvalid(
            f"`*` is supported only at the end of a path: `{text[:80]}`; "
            "purge a prefix that ends before the first `*`"
        )
    return Selector(SelectorKind.PREFIX, prefix)


def parse_method(
    url: str, headers: Headers, tag_headers: Sequence[bytes] = (), *, is_ban: bool = False
) -> PurgeRequest:
    """Parse an HTTP PURGE or BAN request from its URL and headers.

    `NeuroCache-Purge` is `url` (the default), `prefix`, `host`, `all` or `tag`; tags come from
    `Surrogate-Key` or `Cache-Tag`. `NeuroCache-Purge-Soft: 1` and `NeuroCache-Purge-Dry-Run: 1` set
    the options.

    Args:
        tag_headers: The values of `site.purge.request_header`. Without `NeuroCache-Purge`, such a
            header selects the tags that it lists. A BAN request needs one of the two.

    Raises:
        PurgeInvalid: A header has an unsupported value, or nothing is selected.
    """
    what = (headers.combined(PURGE_KIND) or b"").decode("latin-1").lower()
    selectors: tuple[Selector, ...]
    names = [name for name in tag_headers if name in headers]
    if not what and names:
        selectors = tuple(each for name in names for each in _read_tag_list(name, headers))
    elif not what and is_ban:
        expected = " or ".join(f"`{name.decode()}`" for name in tag_headers)
        raise PurgeInvalid(f"BAN is supported only for tags: list them in the {expected} header")
    elif not what:
        selectors = (_read_plugin(url, headers),)
    elif what == SelectorKind.TAG:
        selectors = tuple(
            _parse_pattern(what, tag.decode("latin-1")) for tag in parse_tags(headers)
        )
        if not selectors:
            raise PurgeInvalid(
                "no tags to purge: list them in a `Surrogate-Key` or `Cache-Tag` header"
            )
    elif what == SelectorKind.HOST:
        selectors = (_parse_pattern(what, split_key(url).authority),)
    elif what == SelectorKind.URL:  # The way to name a URL that contains a literal `*`.
        selectors = (parse_selector(what, url),)
    else:
        selectors = (_parse_pattern(what, url),)
    return PurgeRequest(selectors, _is_on(headers, SOFT), _is_on(headers, DRY_RUN))


def _read_tag_list(name: bytes, headers: Headers) -> list[Selector]:
    """Parse a header that Varnish would match against the tags as a regular expression.

    Only alternatives of literal tags are supported, and `.*` for all. Dots are taken literally.
    """
    text = (headers.combined(name) or b"").decode("latin-1")
    if text in (".*", ".+"):
        return [Selector(SelectorKind.TAG, make_all_tag(name))]
    words = (word.strip("()") for word in re.split(r"[|,\s]", _TAG_BOUNDARY.sub("", text)))
    tags = list(dict.fromkeys(filter(None, words)))
    if not tags or not all(map(_LITERAL_TAG.fullmatch, tags)):
        raise PurgeInvalid(
            f"unsupported pattern `{text[:80]}` in the `{name.decode()}` header, so nothing was "
            "purged; list complete tags, such as `a|b`, or send `.*`"
        )
    selectors = [parse_selector(SelectorKind.TAG, re.sub(r"\\(.)", r"\1", tag)) for tag in tags]
    return [*selectors, Selector(SelectorKind.TAG, make_overflow_tag(name))]


def _read_plugin(url: str, headers: Headers) -> Selector:
    """Parse a request from a Varnish or nginx purge plugin.

    Unsupported forms are rejected, because a 200 for a narrower purge would leave old content
    cached.
    """
    for name in _FOREIGN_HEADERS:
        if name in headers:
            raise PurgeInvalid(
                f"purging by the `{name.decode()}` header alone is not supported; {_HINT}. "
                "If the header lists tags, name it in `[site.purge]`"
            )
    method = (headers.combined(b"x-purge-method") or b"default").decode("latin-1").lower()
    if method not in ("default", "exact", "regex"):
        raise PurgeInvalid(
            f"invalid `X-Purge-Method` `{method[:80]}`: expected default, exact or regex; "
            f"alternatively, {_HINT}"
        )
    if method == "exact":
        return parse_selector(SelectorKind.URL, url)
    if method == "default" and not url.endswith("*"):
        return _parse_pattern(SelectorKind.URL, url)
    _, _, authority, target = split_key(url)
    _, slash, rest = target.partition("/")
    if method == "default" and not rest.endswith(".*") and rest.count("*") == 1:
        return parse_selector(SelectorKind.PREFIX, url.removesuffix("*"))
    found = _PREFIX_PATTERN.fullmatch(rest)
    if found is None:
        raise PurgeInvalid(
            f"unsupported pattern `/{rest[:80]}`, so nothing was purged; use a prefix followed by "
            "`.*`, such as `/news/.*`"
        )
    start = re.sub(r"\\(.)", r"\1", found[1])
    return parse_selector(SelectorKind.PREFIX, f"http://{authority}{slash}{start}")


def _is_on(headers: Headers, name: bytes) -> bool:
    value = (headers.get_single(name) or b"").lower()
    if value not in (b"", b"0", b"1", b"false", b"true"):
        raise PurgeInvalid(
            f"invalid `{name.decode()}` header `{value[:80].decode('latin-1')}`: expected 0 or 1"
        )
    return value in (b"1", b"true")
