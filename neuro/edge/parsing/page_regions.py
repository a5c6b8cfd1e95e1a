"""Finds the regions in which two versions of a page differ.

A *region* is all markup with the same path of elements, such as `body/aside.random/li/a`. An
element's text and its comments are regions of their own. Every byte belongs to a region, so markup
that this tokenizer misreads still differs somewhere. It takes linear time.
"""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from typing import Final, NamedTuple
from zlib import crc32

from neuro.edge.parsing.content_decoding import decode_start

PAGE_BYTES_MAX: Final = 1 << 20
"""Limit on a page, with and without its content coding. Mirrored in staleness_budget.zig."""
TOKENS_MAX: Final = 100_000
DIFFERENCES_MAX: Final = 64
NAME_LENGTH_MAX: Final = 100
_DEPTH_MAX: Final = 64
_TOKEN: Final = re.compile(
    rb"(<!--(?:-?>|.*?(?:--!?>|\Z)))|<(/?)([a-zA-Z][\w-]{0,31})[^>]*>?|.[^<]*", re.DOTALL
)
# A part with digits is left out, because it is often generated.
_LABEL: Final = re.compile(rb"""\s(?:name|class|id)=["']?([a-zA-Z_-]{1,40})(?![a-zA-Z0-9])""")
_FIELD_NAME: Final = re.compile(rb"""\sname=["']?([\w-]{1,40})""", re.IGNORECASE)
_HIDDEN: Final = re.compile(rb"""\stype=["']?hidden\b""", re.IGNORECASE)
_SCRIPT_TEXT: Final = re.compile(rb"/script[^/]*/#text")
_VOID: Final = frozenset(b"area base br col embed hr img input link meta source track wbr".split())
_OPTIONAL_END: Final = frozenset(b"dd dt li option p td th tr".split())
_RAW_TEXT: Final = {
    tag: re.compile(rb"</%b|\Z" % tag, re.IGNORECASE)
    for tag in (b"script", b"style", b"textarea", b"title")
}


class Difference(NamedTuple):
    """A region that differs between two versions."""

    region: int
    """A hash of the path."""
    name: str
    """The end of the path."""
    is_hidden: bool
    """Whether the region consists of comments or hidden form fields."""
    changed_count: int
    """The number of start tags, texts or comments that differ."""
    total_count: int
    size_bytes: int
    """The size of those that differ."""


class Comparison(NamedTuple):
    """All differences between two versions, and the decoded size of the smaller one."""

    differences: list[Difference]
    page_bytes: int


class _Region(NamedTuple):
    number: int
    name: bytes
    is_hidden: bool = False

    def enter(self, label: bytes, *, is_hidden: bool = False) -> _Region:
        name = (self.name + b"/" + label)[-NAME_LENGTH_MAX:]
        return _Region(crc32(b"/" + label, self.number), name, is_hidden)


def compare_pages(
    data: bytes, old_bytes: int, old_coding: bytes | None, new_coding: bytes | None
) -> Comparison:
    """Compare the first `old_bytes` of `data` with the rest.

    Raises:
        ValueError: A version is invalid or too large, too many regions differ, or some have moved.
    """
    bodies = (data[:old_bytes], old_coding), (data[old_bytes:], new_coding)
    pages = [decode_start(body, coding, PAGE_BYTES_MAX + 1) for body, coding in bodies]
    if not all(0 < len(page) <= PAGE_BYTES_MAX for page in pages):
        raise ValueError("a page is empty, invalid or too large")
    if pages[0] == pages[1]:
        return Comparison([], len(pages[0]))
    tokens = [*map(_tokenize, pages)]
    old, new = map(_group, tokens)
    differing = {region for region in {*old, *new} if old[region] != new[region]}
    old_rest, new_rest = ([token for token in each if token[0] not in differing] for each in tokens)
    if len(differing) > DIFFERENCES_MAX or old_rest != new_rest:
        raise ValueError("the structure has changed")
    differences = [_describe(region, old[region], new[region]) for region in sorted(differing)]
    return Comparison(differences, min(map(len, pages)))


def _tokenize(html: bytes) -> list[tuple[_Region, bytes]]:
    tokens: list[tuple[_Region, bytes]] = []
    tags, regions, at = [b""], [_Region(0, b"")], 0
    while match := _TOKEN.match(html, at):
        if len(tokens) >= TOKENS_MAX:
            raise ValueError("a page has too many elements")
        text, at, region, tag = match[0], match.end(), regions[-1], (match[3] or b"").lower()
        if match[1]:
            region = region.enter(b"#comment", is_hidden=True)
        elif not tag:
            region = region if text.isspace() else region.enter(b"#text")
        elif match[2]:
            if tag in tags:
                depth = len(tags) - 1 - tags[::-1].index(tag)
                del tags[depth:], regions[depth:]
        else:
            if tag == tags[-1] and tag in _OPTIONAL_END:
                del tags[-1], regions[-1]
            region = _enter_element(regions[-1], tag, text)
            if tag not in _VOID and not text.endswith(b"/>") and len(tags) < _DEPTH_MAX:
                tags.append(tag)
                regions.append(region)
            if tag in _RAW_TEXT and (end := _RAW_TEXT[tag].search(html, at)) and end.start() > at:
                tokens.append((region, text))
                region, text, at = region.enter(b"#text"), html[at : end.start()], end.start()
        tokens.append((region, text))
    return tokens


def _enter_element(parent: _Region, tag: bytes, text: bytes) -> _Region:
    if tag == b"input" and _HIDDEN.search(text):
        name = _FIELD_NAME.search(text)
        return parent.enter(b"input[%b]" % (name[1] if name else b""), is_hidden=True)
    # The classes of these two name the page, which would keep pages from sharing regions.
    label = None if tag in (b"html", b"body") else _LABEL.search(text)
    return parent.enter(tag + b"." + label[1] if label else tag)


def _group(tokens: list[tuple[_Region, bytes]]) -> defaultdict[_Region, list[bytes]]:
    groups = defaultdict[_Region, list[bytes]](list)
    for region, text in tokens:
        groups[region].append(text)
    return groups


def _strip_common_ends(old: bytes, new: bytes) -> tuple[bytes, bytes]:
    for _ in range(2):
        length = len(os.path.commonprefix([old, new]))  # noqa: RUF071 (these are not paths)
        old, new = old[length:][::-1], new[length:][::-1]
    return old, new


def _describe(region: _Region, *versions: list[bytes]) -> Difference:
    old, new = (
        [text for text in each if not (text.isspace() or text.startswith(b"</"))]
        for each in versions
    )
    if len(old) == len(new):
        pairs = [pair for pair in zip(old, new, strict=True) if pair[0] != pair[1]]
        # MediaWiki has a request ID in a script that can exceed a tenth of a short page.
        if _SCRIPT_TEXT.search(region.name):
            pairs = [_strip_common_ends(*pair) for pair in pairs]
        sides = [[max(pair, key=len) for pair in pairs]]
    else:
        sides = [[*(Counter(a) - Counter(b)).elements()] for a, b in ((old, new), (new, old))]
    return Difference(
        region.number,
        region.name.partition(b"/")[2].decode(),
        region.is_hidden,
        max(map(len, sides)),
        max(len(old), len(new)),
        max(sum(map(len, side)) for side in sides),
    )
