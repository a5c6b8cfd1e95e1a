"""How a request asks: for what its URL stands for, as browsers and tools do, or otherwise.

Owns which fields make an application give another answer for the same URL without a word of it in
Vary, and by which values. Rails (`request.xhr?`, `respond_to`), Laravel (`wantsJson`, `ajax`),
Express (`req.accepts`), Django and their kin give scripts a part of a page, programs JSON, an app's
error to an odd Content-Type, and prefetches nothing. Such answers have a key of their own and vary
by these fields (neuro.cache.variants), so that nobody gets what another way of asking got.

What browsers send when they open pages or load images, styles and films, `*/*` of tools, and the
name of an app that Android's web views send, count as the plain way: they share one copy. Feed
readers share another.

The twin of zig/src/rules/implicit_vary.zig. Source: docs/development/decisions/0241.
"""

from __future__ import annotations

import re
from itertools import chain
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Container

    from neuro.http.headers import Headers

_PURPOSES: Final = (b"sec-purpose", b"purpose", b"x-moz", b"x-purpose")
GROUPS: Final = {
    b"accept": (b"accept",),
    b"content-type": (b"content-type",),
    b"x-requested-with": (b"x-requested-with",),
    b"sec-purpose": _PURPOSES,
}
"""Lower-case names of fields, by the one that stands for those of the same meaning."""
IMPLICIT_VARY_NAMES: Final = frozenset(chain.from_iterable(GROUPS.values()))

_APP: Final = re.compile(rb"[A-Za-z0-9_.]*")
_ANYTHING: Final = b"*/*"
_HTML: Final = b"text/html"
_AFTER_HTML: Final = (
    b"application/xhtml+xml",
    b"application/xml",
    b"application/signed-exchange;v=b3",
)
_PARTS: Final = frozenset(
    (
        b"text/css application/font-woff application/font-woff2 font/* font/otf font/ttf font/woff "
        b"font/woff2 application/ogg audio/* audio/aac audio/mp4 audio/mpeg audio/ogg audio/wav "
        b"audio/webm video/* video/mp4 video/ogg video/webm image/* image/apng image/avif "
        b"image/bmp image/gif image/heic image/heic-sequence image/jpeg image/jpg image/jxl "
        b"image/jxr image/png image/svg+xml image/webp image/x-xbitmap *"
    ).split()
)
"""Nothing but what is sent: many an application looks for `json` anywhere in the field."""
_WEIGHT: Final = re.compile(rb"q=(?=.*[1-9])[0-9]*+(?:\.[0-9]*+)?")
_BLANK: Final = b" \t"
_READER: Final = re.compile(
    rb"(?:(?:text|application)/xml,)*application/(?:rss|atom)\+xml(?:,|\Z)", re.IGNORECASE
)
_FEEDS: Final = (
    b"application/rss+xml,application/atom+xml,application/rdf+xml;q=0.9,application/xml;q=0.9,"
    b"text/xml;q=0.9"
)


def needs_implicit_vary(fields: Headers, groups: Container[bytes] = GROUPS) -> bool:
    """Whether the answer may be another than what others get who ask for this URL.

    Args:
        groups: the keys of GROUPS that count; an operator may have taken some out.
    """
    if b"sec-purpose" in groups and any(name in fields for name in _PURPOSES):
        return True
    if b"content-type" in groups and b"content-type" in fields:
        return True
    apps = fields.get_all(b"x-requested-with") if b"x-requested-with" in groups else []
    if len(apps) > 1 or not all(map(_is_app, apps)):
        return True
    return b"accept" in groups and not _accepts_page(fields.get_all(b"accept"))


def is_browser_prefetch(fields: Headers, groups: Container[bytes] = GROUPS) -> bool:
    """Whether a browser asks for the page before anybody opens it: what a visitor would get is
    right for it too."""
    others = [name for name in GROUPS if name in groups and name != b"sec-purpose"]
    return needs_implicit_vary(fields, groups) and not needs_implicit_vary(fields, others)


def normalize_feed_reader(fields: Headers) -> Headers:
    """The fields, those of a feed reader as all readers send them, so that they can share one copy.

    Each writes another list, and means that it shows whatever feed there is.
    """
    wanted = b",".join(fields.list_members(b"accept"))
    if _READER.match(wanted) is None:
        return fields
    return fields.replace(b"Accept", _FEEDS + b",*/*;q=0.1" if b"*/*" in wanted else _FEEDS)


def _is_app(value: bytes) -> bool:
    """Whether it is what Android's web views send with every request: the name of their app."""
    if _APP.fullmatch(value) is None or b"xmlhttprequest" in value.lower():
        return False
    return not value or b"." in value


def _accepts_page(lines: list[bytes]) -> bool:
    """Whether applications give the page for this Accept, or what belongs to it.

    HTML with a weight is no such wish: among data and pages, `*/*` beside it means data. Nor is a
    list that begins with `*/*` and a weight: browsers end with it, and Rails knows them by that.
    """
    ranges = [part.strip(_BLANK) for part in b",".join(lines).lower().split(b",")]
    members = [member for member in ranges if member]
    takes_anything = takes_html = False
    for index, member in enumerate(members):
        name, _, parameter = member.rpartition(b";")
        is_weighted = _WEIGHT.fullmatch(parameter.strip(_BLANK)) is not None
        name = name.rstrip(_BLANK) if is_weighted else member
        if member == _HTML:
            takes_html = True
        elif name == _ANYTHING:
            takes_anything = takes_anything or index > 0 or not is_weighted
        elif name not in _PARTS and not (takes_html and name in _AFTER_HTML):
            return False
    return takes_anything or not members or members[0] == _HTML
