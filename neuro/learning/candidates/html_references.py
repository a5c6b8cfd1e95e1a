"""Extraction of a page's same-host scripts, styles, images and links from Link headers and HTML.

This is not a full HTML parser: a missed URL only costs a prediction. It does skip everything that
browsers treat as text, so that user-supplied content cannot trigger fetches.

Source: RFC 8288 (Link); HTML Standard sections 4.2.3, 4.2.4, 4.8.3, 4.12.1 and 13.2.5; URL Standard
section 1.3.
"""

from __future__ import annotations

import re
from functools import lru_cache
from html import unescape
from itertools import islice
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, urljoin, urlsplit

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

HTML_BYTES_MAX: Final = 65_536
"""Bytes of HTML scanned, which covers the head with its scripts and styles."""
SUBRESOURCES_MAX: Final = 24
TARGETS_MAX: Final = 4 * SUBRESOURCES_MAX
"""References examined per page, since a gallery can have hundreds."""
_URL_LENGTH_MAX: Final = 512
_LINK: Final = re.compile(r"<([^<>]{1,512})>([^<]*)")
_RELATIONS: Final = re.compile(r';\s*rel="?([^";,]+)', re.IGNORECASE)
_WANTED: Final = frozenset(("stylesheet", "preload", "modulepreload", "prefetch"))
_NEXT: Final = frozenset(("next",))
_NEXT_IN_ATTRIBUTE: Final = re.compile(rb"=[^<>=]{0,64}next")
_NOT_PRELOADED: Final = frozenset(
    ("async", "disabled", "nomodule", "integrity", "nonce", "referrerpolicy")
)
"""Attributes of elements that do not block rendering, or whose request a hint would not match."""
_ANY_SCREEN: Final = ("", "all", "screen")
_CLASSIC_SCRIPTS: Final = ("", "text/javascript", "application/javascript")
# These patterns run on the event loop and must take linear time on any input. Every tag therefore
# ends, at the latest where the next one begins or the input is cut off.
#
# Repeated groups are written `(?>(?:x)*)`. The equivalent `(?:x)*+` matches incorrectly before
# Python 3.11.5 (CPython issue 106052), and Debian 12 has 3.11.2.
_QUOTED: Final = r"""(?>(?:"[^"]*+(?:"|\Z)|'[^']*+(?:'|\Z))?)"""
_INSIDE: Final = rf"(?>(?:[^<>=]++|=\s*+{_QUOTED})*)(?:>|(?=<)|\Z)"
_TEXTS: Final = "script|style|textarea|title|noscript|template|iframe|noembed|noframes|xmp"
_NAMED: Final = rf"(?:{_TEXTS}|link|img|base)[\s/>]"
_MARKUP: Final = re.compile(
    rf"(?>(?:[^<]++|<(?!!--|{_NAMED})(?>(?:[a-z]{_INSIDE})?))*)"  # Skip other content.
    r"(?:<!--(?:-?>|(?>(?:[^-]++|-(?!-!?>))*))"
    rf"|(<({_TEXTS}){_INSIDE})(?>(?:[^<]++|<(?!/\2[\s/>]))*)"  # Up to its end tag.
    rf"|(<[a-z]{_INSIDE})"
    r"|\Z)",
    re.IGNORECASE,
)
_TAG: Final = re.compile(r"<(script|link|img|base)\s([^<>]{1,2048}+)>", re.IGNORECASE)
_TAG_CHARS_MAX: Final = len("<script >") + 2_048
_TAG_START: Final = re.compile(r"<(?=[sliSLI])(?i:script|link|img)\s")
_ANCHOR: Final = re.compile(r"<(a|base)\s([^<>]{1,2048}+)>", re.IGNORECASE)
_HREF: Final = re.compile(
    r"""(?:^|\s)href\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|([^\s"']++))""", re.IGNORECASE
)
_PLAIN_PATH: Final = re.compile(r"(?=/)(?:/[\w-][\w.-]*+)*/?(?:\?[\w=&.-]++)?", re.ASCII)
"""The usual kind of reference, which needs neither normalization nor encoding."""
_ATTRIBUTE: Final = re.compile(
    r"""([^\s/="']++)(?:\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|([^\s"'>]++)))?"""
)
# Characters that browsers do not encode. A differently encoded URL would never be hit.
_PATH_SAFE: Final = "/&=%:+,;@!$'()*~.-_[]|"
_QUERY_SAFE: Final = "/?&=%:+,;@!$()*~.-_[]|{}^`\\"


def find_subresources(url: str, link_headers: list[str], html: bytes) -> list[str]:
    """Return the same-host subresource URLs of the page at `url`, in document order.

    Args:
        link_headers: The values of the page's Link headers.
        html: The beginning of the page's body.
    """
    subresources: dict[str, None] = {}
    for base, target in islice(_find_targets(link_headers, html, _WANTED), TARGETS_MAX):
        subresource = _resolve(url, base, target)
        if subresource and subresource != url:
            subresources[subresource] = None
            if len(subresources) == SUBRESOURCES_MAX:
                break
    return list(subresources)


def find_preloads(url: str, html: bytes) -> Iterator[tuple[str, str]]:
    """Yield the URL and `Link` parameters of a page's same-host scripts, styles and fonts."""
    for base, tag, attributes in islice(_find_elements(html), TARGETS_MAX):
        if tag != "img" and (parameters := _describe_preload(tag, attributes)):
            target = _resolve(url, base, attributes.get("href" if tag == "link" else "src", ""))
            if target:
                yield target, parameters


def find_anchors(url: str, html: bytes) -> Iterator[str]:
    """Yield the URL of each `a` element without its fragment, or "" if it is on another host.

    A link that differs from `url` only in its scheme gets that of `url`, as in a cache key that
    both schemes share. Markup in comments and scripts is included, so a link alone must not start a
    fetch.
    """
    scheme, _, rest = url.partition("://")
    host, base = rest.partition("/")[0], ""
    own_prefixes = f"http://{host}/", f"https://{host}/"
    for element in _ANCHOR.finditer(html.decode("utf-8", errors="replace")):
        href = _HREF.search(element[2])
        target = unescape("".join(href.groups(""))) if href else ""
        if element[1].lower() == "base":
            base, target = base or target, ""
        if target.startswith(own_prefixes):
            target = f"{scheme}://{target.partition('://')[2]}"
        yield _resolve(url, base, target)


def to_reference(url: str) -> str:
    """Return a same-host relative reference to an absolute URL.

    A reference that starts with two slashes would name another host, and any client can request
    such a path. Browsers treat a backslash as a slash. Source: RFC 3986 section 4.2.
    """
    target = url[url.index("/", url.index("://") + 3) :]
    return f"/.{target}" if target.startswith(("//", "/\\")) else target


def find_next(url: str, link_headers: list[str], html: bytes) -> str:
    """Return the page's `rel=next` URL, or "". Anchors are ignored as possible user content."""
    html = html if _NEXT_IN_ATTRIBUTE.search(html) else b""
    found = next(_find_targets(link_headers, html, _NEXT), None)
    return "" if found is None else _resolve(url, *found)


def _find_targets(
    link_headers: list[str], html: bytes, relations: frozenset[str]
) -> Iterator[tuple[str, str]]:
    """Yield (base URL, unresolved reference) pairs in document order."""
    for value in link_headers:
        yield from (("", target) for target in _find_links(value, relations))
    for base, tag, attributes in _find_elements(html):
        if tag == "link":
            if relations.intersection(attributes.get("rel", "").lower().split()):
                yield base, attributes.get("href", "")
        elif relations is _WANTED and attributes.get("loading", "").lower() != "lazy":
            yield base, attributes.get("src", "")


def _find_elements(html: bytes) -> Iterator[tuple[str, str, Mapping[str, str]]]:
    """Yield the base URL, name and attributes of each `script`, `link` and `img` element."""
    text, base = html[:HTML_BYTES_MAX].decode("utf-8", errors="replace"), ""
    # Finding the last candidate is several times faster than parsing the markup after it.
    end = max((each.start() + _TAG_CHARS_MAX for each in _TAG_START.finditer(text)), default=0)
    for markup in _MARKUP.finditer(text, 0, end):
        found = _TAG.fullmatch(markup[1] or markup[3] or "")
        if found is None:
            continue
        tag, inside = found.groups()
        attributes = _parse_attributes(inside)
        if tag.lower() == "base":
            base = base or attributes.get("href", "")
        else:
            yield base, tag.lower(), attributes


@lru_cache(64)  # The pages of a site share most of their scripts and styles.
def _parse_attributes(text: str) -> Mapping[str, str]:
    return {
        name.lower(): unescape(one or two or three)
        for name, one, two, three in reversed(_ATTRIBUTE.findall(text))  # The first counts.
    }


def _describe_preload(tag: str, attributes: Mapping[str, str]) -> str:
    """Return the `Link` parameters that make the same request as an element, or "" for none."""
    values = {name: value.strip().lower() for name, value in attributes.items()}
    if not _NOT_PRELOADED.isdisjoint(values) or values.get("media", "") not in _ANY_SCREEN:
        return ""
    relations, mode = set(values.get("rel", "").split()), values.get("crossorigin")
    if (tag, values.get("type")) == ("script", "module") or relations == {"modulepreload"}:
        kind, mode = "script", mode or ""  # Modules always use CORS.
    elif tag == "script" and values.get("type", "") in _CLASSIC_SCRIPTS:
        kind = "script"
    elif relations == {"stylesheet"}:
        kind = "style"
    elif relations == {"preload"} and values.get("as") in ("script", "style", "font"):
        kind = values["as"]
    else:
        return ""
    cors = "; crossorigin=use-credentials" if mode == "use-credentials" else "; crossorigin"
    return f"rel=preload; as={kind}{'' if mode is None else cors}"


def _find_links(value: str, relations: frozenset[str]) -> list[str]:
    return [
        target
        for target, parameters in _LINK.findall(value)
        if (relation := _RELATIONS.search(parameters))
        and relations.intersection(relation[1].lower().split())
    ]


def _resolve(url: str, base: str, target: str) -> str:
    """Return the absolute URL as a browser would request it, or "" if it is on another host."""
    target = target.strip()
    if not target or len(target) > _URL_LENGTH_MAX or target.startswith(("data:", "#")):
        return ""
    try:
        own = urlsplit(url)
        origin = f"{own.scheme}://{own.netloc}"
        path = target.removeprefix(origin)
        if (not base or path != target) and _PLAIN_PATH.fullmatch(path):
            return origin + path
        found = urlsplit(urljoin(urljoin(url, base), target))
    except ValueError:
        return ""
    if (found.scheme, found.netloc) != (own.scheme, own.netloc):
        return ""
    query = f"?{quote(found.query, safe=_QUERY_SAFE)}" if found.query else ""
    return f"{origin}{quote(found.path or '/', safe=_PATH_SAFE)}{query}"
