"""Parsing of purge requests: the admin API's JSON document and the PURGE method's headers."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.cache.purge_rule import SELECTORS_MAX, Kind, PurgeInvalid, Selector, parse_selector
from neuro.http.caching.surrogate import parse_tags

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.http.headers import Fields

BODY_BYTES_MAX: Final = 4 << 20
_LISTS: Final = {
    "urls": Kind.URL,
    "prefixes": Kind.PREFIX,
    "hosts": Kind.HOST,
    "tags": Kind.TAG,
}
_SWITCHES: Final = ("all", "soft", "dry_run")
SOFT: Final = b"neurocache-purge-soft"
DRY_RUN: Final = b"neurocache-purge-dry-run"
WHAT: Final = b"neurocache-purge"
_OF_OTHER_CACHES: Final = (
    b"cache-tag cache-tags purge-cache-tags surrogate-key x-ban-regex x-ban-url x-cache-tags "
    b"x-cache-tags-pattern x-magento-tags-pattern x-purge-regex xkey xkey-purge xkey-softpurge"
).split()
"""Headers with which plugins for other caches select something other than the request URL."""
_BEGINNING: Final = re.compile(r"((?:[^\\^$*+?()\[\]{}|]|\\\W)*)(?:\.\*|\(\.\*\))\$?")
"""Matches a regular expression that only specifies a URL prefix. Dots are taken literally."""
_WAYS: Final = "set the `NeuroCache-Purge` header to url, prefix, host, tag or all"


@dataclass(frozen=True, slots=True)
class PurgeRequest:
    """A parsed purge request: its selectors, and whether it is soft or a dry run."""

    selectors: tuple[Selector, ...]
    is_soft: bool = False
    is_dry_run: bool = False


def parse_document(document: Any) -> PurgeRequest:
    """Parse the JSON body of a purge request.

    All members are optional: the lists `urls`, `prefixes`, `hosts` and `tags`, and the booleans
    `all`, `soft` and `dry_run`.

    Raises:
        PurgeInvalid: A member is unknown or invalid, or there are no or too many selectors.
    """
    if not isinstance(document, dict):
        raise PurgeInvalid("invalid purge request: expected a JSON object")
    unknown = sorted(set(document) - set(_LISTS) - set(_SWITCHES))
    if unknown:
        known = ", ".join((*_LISTS, *_SWITCHES))
        raise PurgeInvalid(
            f"unknown field `{unknown[0]}` in the purge request: expected one of {known}"
        )
    for name in _SWITCHES:
        if not isinstance(document.get(name, False), bool):
            raise PurgeInvalid(
                f"invalid `{name}`: expected true or false, got {document[name]!r:.80}"
            )
    selectors = [
        selector for name, kind in _LISTS.items() for selector in _read(document, name, kind)
    ]
    if document.get("all"):
        selectors.append(parse_selector("all", ""))
    if not 0 < len(selectors) <= SELECTORS_MAX:
        raise PurgeInvalid(
            f"invalid purge request: expected 1 to {SELECTORS_MAX} URLs, prefixes, hosts or tags, "
            f"got {len(selectors)}"
        )
    return PurgeRequest(
        tuple(selectors), document.get("soft", False), document.get("dry_run", False)
    )


def _read(document: Mapping[str, Any], name: str, kind: Kind) -> list[Selector]:
    texts = document.get(name, [])
    if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
        raise PurgeInvalid(f"invalid `{name}`: expected a list of strings")
    if len(texts) > SELECTORS_MAX:
        raise PurgeInvalid(
            f"too many entries in `{name}`: expected 1 to {SELECTORS_MAX}, got {len(texts)}"
        )
    return [_parse_pattern(kind.value, text) for text in texts]


def _parse_pattern(kind: str, text: str) -> Selector:
    """Parse a selector. A URL or prefix that ends with `*` or `.*` selects by prefix.

    Raises:
        PurgeInvalid: The text has any other `*`. Taken literally, it would purge nothing.
    """
    selector = parse_selector(kind, text)
    if b"*" not in selector.text:
        return selector
    if selector.kind in (Kind.HOST, Kind.TAG):
        raise PurgeInvalid(
            f"`*` is not supported in a {kind}: `{text[:80]}`; name each {kind}, or purge all"
        )
    prefix = re.sub(rb"(\.?\*|\(\.\*\))\$?$", b"", selector.text)
    if b"*" in prefix:
        raise PurgeInvalid(
            f"`*` is supported only at the end of a path: `{text[:80]}`; "
            "purge a prefix that ends before the first `*`"
        )
    return Selector(Kind.PREFIX, prefix)


def parse_method(url: str, fields: Fields) -> PurgeRequest:
    """Parse an HTTP PURGE request from its URL and headers.

    `NeuroCache-Purge` is `url` (the default), `prefix`, `host`, `all` or `tag`; tags come from
    `Surrogate-Key` or `Cache-Tag`. `NeuroCache-Purge-Soft: 1` and `NeuroCache-Purge-Dry-Run: 1` set
    the options.

    Raises:
        PurgeInvalid: A header has an unsupported value, or nothing is selected.
    """
    what = (fields.combined(WHAT) or b"").decode("latin-1").lower()
    selectors: tuple[Selector, ...]
    if not what:
        selectors = (_read_plugin(url, fields),)
    elif what == Kind.TAG:
        selectors = tuple(_parse_pattern(what, tag.decode("latin-1")) for tag in parse_tags(fields))
        if not selectors:
            raise PurgeInvalid(
                "no tags to purge: list them in a `Surrogate-Key` or `Cache-Tag` header"
            )
    elif what == Kind.HOST:
        authority = url.partition("://")[2].partition("/")[0]
        selectors = (_parse_pattern(what, authority),)
    elif what == Kind.URL:  # The way to name a URL that contains a literal `*`.
        selectors = (parse_selector(what, url),)
    else:
        selectors = (_parse_pattern(what, "" if what == Kind.ALL else url),)
    return PurgeRequest(selectors, _is_on(fields, SOFT), _is_on(fields, DRY_RUN))


def _read_plugin(url: str, fields: Fields) -> Selector:
    """Parse a request from a Varnish or nginx purge plugin.

    Unsupported forms are rejected, because a 200 for a narrower purge would leave old content
    cached.
    """
    for name in _OF_OTHER_CACHES:
        if name in fields:
            raise PurgeInvalid(
                f"purging by the `{name.decode()}` header alone is not supported; {_WAYS}"
            )
    method = (fields.combined(b"x-purge-method") or b"default").decode("latin-1").lower()
    if method not in ("default", "exact", "regex"):
        raise PurgeInvalid(
            f"invalid `X-Purge-Method` `{method[:80]}`: expected default, exact or regex; "
            f"alternatively, {_WAYS}"
        )
    if method == "exact":
        return parse_selector(Kind.URL, url)
    if method == "default" and not url.endswith("*"):
        return _parse_pattern(Kind.URL, url)
    authority, slash, rest = url.partition("://")[2].partition("/")
    if method == "default" and not rest.endswith(".*") and rest.count("*") == 1:
        return parse_selector(Kind.PREFIX, url.removesuffix("*"))
    found = _BEGINNING.fullmatch(rest)
    if found is None:
        raise PurgeInvalid(
            f"unsupported pattern `/{rest[:80]}`, so nothing was purged; use a prefix followed by "
            "`.*`, such as `/news/.*`"
        )
    start = re.sub(r"\\(.)", r"\1", found[1])
    return parse_selector(Kind.PREFIX, f"http://{authority}{slash}{start}")


def _is_on(fields: Fields, name: bytes) -> bool:
    value = (fields.get_single(name) or b"").lower()
    if value not in (b"", b"0", b"1", b"false", b"true"):
        raise PurgeInvalid(
            f"invalid `{name.decode()}` header `{value[:80].decode('latin-1')}`: expected 0 or 1"
        )
    return value in (b"1", b"true")
