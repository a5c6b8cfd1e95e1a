"""What a page is made of: scripts, styles and images that its visitor's browser will ask for.

Owns finding them in a response's Link fields and in the beginning of its HTML, as URLs of the same
host. It is no HTML parser: what it misses costs a prediction. But what browsers read as text is one
here too, or whoever may write into a page could have things fetched that no visitor asks for. Never
fetches.

Source: RFC 8288 (Link); HTML Standard sections 4.2.3, 4.2.4, 4.8.3, 4.12.1 and 13.2.5; URL Standard
section 1.3.
"""

from __future__ import annotations

import re
from html import unescape
from itertools import islice
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, urljoin, urlsplit

if TYPE_CHECKING:
    from collections.abc import Iterator

HTML_BYTES_MAX: Final = 65_536
"""Looked at: heads with their scripts and styles are shorter."""
PARTS_MAX: Final = 24
TARGETS_MAX: Final = 4 * PARTS_MAX
"""Looked at for them: a gallery has hundreds."""
_URL_LENGTH_MAX: Final = 512
_LINK: Final = re.compile(r"<([^<>]{1,512})>([^<]*)")
_RELATIONS: Final = re.compile(r';\s*rel="?([^";,]+)', re.IGNORECASE)
_WANTED: Final = frozenset(("stylesheet", "preload", "modulepreload", "prefetch"))
_NEXT: Final = frozenset(("next",))
# None looks at a letter more than a few times, whatever a page holds: the event loop waits. So each
# tag has an end, be it where the next one begins or where the page was cut off.
# Repeated groups are written `(?>(?:x)*)`. The equivalent `(?:x)*+` matches incorrectly before
# Python 3.11.5 (CPython issue 106052), and Debian 12 has 3.11.2.
_QUOTED: Final = r"""(?>(?:"[^"]*+(?:"|\Z)|'[^']*+(?:'|\Z))?)"""
_INSIDE: Final = rf"(?>(?:[^<>=]++|=\s*+{_QUOTED})*)(?:>|(?=<)|\Z)"
_TEXTS: Final = "script|style|textarea|title|noscript|template|iframe|noembed|noframes|xmp"
_NAMED: Final = rf"(?:{_TEXTS}|link|img|base)[\s/>]"
_MARKUP: Final = re.compile(
    rf"(?>(?:[^<]++|<(?!!--|{_NAMED})(?>(?:[a-z]{_INSIDE})?))*)"  # nothing of interest, then:
    r"(?:<!--(?:-?>|(?>(?:[^-]++|-(?!-!?>))*))"
    rf"|(<({_TEXTS}){_INSIDE})(?>(?:[^<]++|<(?!/\2[\s/>]))*)"  # with all until its end tag
    rf"|(<[a-z]{_INSIDE})"
    r"|\Z)",
    re.IGNORECASE,
)
_TAG: Final = re.compile(r"<(script|link|img|base)\s([^<>]{1,2048}+)>", re.IGNORECASE)
_ATTRIBUTE: Final = re.compile(
    r"""(?<![a-z-])([a-z-]++)\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|([^\s"'>]++))""", re.IGNORECASE
)
# What browsers leave as it is: a copy under another spelling is found by nobody.
_PATH_SAFE: Final = "/&=%:+,;@!$'()*~.-_[]|"
_QUERY_SAFE: Final = "/?&=%:+,;@!$()*~.-_[]|{}^`\\"


def find_parts(url: str, link_fields: list[str], html: bytes) -> list[str]:
    """URLs that whoever sees the page at `url` will ask for, in the order in which they stand.

    Args:
        link_fields: The values of its Link fields.
        html: The beginning of its body.
    """
    parts: dict[str, None] = {}
    for base, target in islice(_find_targets(link_fields, html, _WANTED), TARGETS_MAX):
        part = _resolve(url, base, target)
        if part and part != url:
            parts[part] = None
            if len(parts) == PARTS_MAX:
                break
    return list(parts)


def find_next(url: str, link_fields: list[str], html: bytes) -> str:
    """The URL that a page calls its next one, if any. Its text may be anybody's: `a` counts not."""
    html = html if b"next" in html else b""
    found = next(_find_targets(link_fields, html, _NEXT), None)
    return "" if found is None else _resolve(url, *found)


def _find_targets(
    link_fields: list[str], html: bytes, relations: frozenset[str]
) -> Iterator[tuple[str, str]]:
    """As they are written, one after another, each with the base that the page gives itself."""
    for value in link_fields:
        yield from (("", target) for target in _find_links(value, relations))
    text, base = html[:HTML_BYTES_MAX].decode("utf-8", errors="replace"), ""
    for markup in _MARKUP.finditer(text):
        found = _TAG.fullmatch(markup[1] or markup[3] or "")
        if found is None:
            continue
        tag, inside = found.groups()
        attributes = {
            name.lower(): unescape(one or two or three)
            for name, one, two, three in _ATTRIBUTE.findall(inside)
        }
        if tag.lower() == "base":
            base = base or attributes.get("href", "")
        elif tag.lower() == "link":
            if relations.intersection(attributes.get("rel", "").lower().split()):
                yield base, attributes.get("href", "")
        elif relations is _WANTED and attributes.get("loading", "").lower() != "lazy":
            yield base, attributes.get("src", "")


def _find_links(value: str, relations: frozenset[str]) -> list[str]:
    return [
        target
        for target, parameters in _LINK.findall(value)
        if (relation := _RELATIONS.search(parameters))
        and relations.intersection(relation[1].lower().split())
    ]


def _resolve(url: str, base: str, target: str) -> str:
    """The absolute URL as a client would ask for it; empty where another host has it."""
    target = target.strip()
    if not target or len(target) > _URL_LENGTH_MAX or target.startswith(("data:", "#")):
        return ""
    try:
        found, own = urlsplit(urljoin(urljoin(url, base), target)), urlsplit(url)
    except ValueError:
        return ""
    if (found.scheme, found.netloc) != (own.scheme, own.netloc):
        return ""
    query = f"?{quote(found.query, safe=_QUERY_SAFE)}" if found.query else ""
    return f"{own.scheme}://{own.netloc}{quote(found.path or '/', safe=_PATH_SAFE)}{query}"
