"""Finds the regions in which two versions of a page differ.

A *region* is all markup with the same path of elements, such as `body/aside.random/li/a`. An
element's text and its comments are regions of their own. Every byte belongs to a region, so markup
that this tokenizer misreads still differs somewhere. It takes linear time. Texts and attribute
values are compared in the spelling of `page_spelling`.
"""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.abi import constants
from neuro.edge.parsing.content_decoding import decode_start
from neuro.edge.parsing.page_spelling import collapse_spaces, normalize_tag, normalize_text

if TYPE_CHECKING:
    from collections.abc import Iterable

PAGE_BYTES_MAX: Final = constants.COMPARED_BYTES_MAX
"""Limit on a page, with and without its content coding."""
TOKENS_MAX: Final = 100_000
DIFFERENCES_MAX: Final = 64
NAME_LENGTH_MAX: Final = 100
_DEPTH_MAX: Final = 64
_TOKEN: Final = re.compile(
    rb"(?P<comment><!--(?:-?>|.*?(?:--!?>|\Z)))"
    rb"|<(?P<slash>/?)(?P<tag>[a-zA-Z][\w-]{0,31})[^>]*>?"
    rb"|.[^<]*",  # Text.
    re.DOTALL,
)
# A part with digits is left out, because it is often generated.
_LABEL: Final = re.compile(rb"""\s(?:name|class|id)=["']?([a-zA-Z_-]{1,40})(?![a-zA-Z0-9])""")
_FIELD_NAME: Final = re.compile(rb"""\sname=["']?([\w-]{1,40})""", re.IGNORECASE)
_HIDDEN: Final = re.compile(rb"""\stype=["']?hidden\b""", re.IGNORECASE)
_SCRIPT_TEXT: Final = re.compile(rb"/script[^/]*/#text")
_URL_ATTRIBUTE: Final = re.compile(
    rb"""\s(?:data-)?(?:src|srcset|href|poster|action)=(?:"([^"]*)|'([^']*)|([^\s>]*))""",
    re.IGNORECASE,
)
_ASSET_TAG: Final = re.compile(
    rb"""<script\s|<link(?=\s)[^>]*\srel=["']?(?:stylesheet|modulepreload)""", re.IGNORECASE
)
_AUTHORITY: Final = re.compile(rb"\A(?:https?:)?//[^/?]*")
_START_TAG: Final = re.compile(rb"<[a-zA-Z]")
_NUMBER: Final = re.compile(rb"[0-9]+")
_RELATIVE_TIME: Final = re.compile(
    rb"\b(?:[0-9]{1,3} [a-z]{3,7}, )?(?:[0-9]{1,3}|an?) [a-z]{3,7} ago\b"
)
"""Such as "an hour ago", or Django's "1 day, 2 hours ago"."""
_VOID: Final = frozenset(b"area base br col embed hr img input link meta source track wbr".split())
_OPTIONAL_END: Final = frozenset(b"dd dt li option p td th tr".split())
_RAW_TEXT: Final = {
    tag: re.compile(rb"</%b|\Z" % tag, re.IGNORECASE)
    for tag in (b"script", b"style", b"textarea", b"title")
}
_WITHOUT_REFERENCES: Final = (b"script", b"style")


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
    has_varying_url: bool
    """Whether a URL differs although it has the same file name, as with a signature."""
    has_other_asset_url: bool
    """Whether a script or stylesheet has a URL that only one version of the page has."""
    has_other_asset_name: bool
    """The same for its file name. A URL that only has another version number does not count."""
    is_numeric: bool
    """Whether only numbers differ, as in a counter or a clock."""
    is_relative_time: bool
    """Whether only phrases such as "5 minutes ago" differ."""


class Comparison(NamedTuple):
    """All differences between two versions, and the decoded size of the smaller one."""

    differences: list[Difference]
    page_bytes: int
    is_restructured: bool = False
    """Whether regions have moved or too many differ. Only differences in URLs are listed then."""


class _Region(NamedTuple):
    number: int
    name: bytes
    is_hidden: bool = False

    def make_child(self, label: bytes, *, is_hidden: bool = False) -> _Region:
        name = (self.name + b"/" + label)[-NAME_LENGTH_MAX:]
        return _Region(crc32(b"/" + label, self.number), name, is_hidden)


_Token = tuple[_Region, bytes]


class _OtherAssets(NamedTuple):
    """The URLs and file names of the scripts and stylesheets that only one version has."""

    urls: set[bytes]
    names: set[bytes]


class _OpenElements:
    """The stack of elements that enclose the tokenizer's position."""

    def __init__(self) -> None:
        self._tags = [b""]
        self._regions = [_Region(0, b"")]

    @property
    def region(self) -> _Region:
        """The region of the innermost element."""
        return self._regions[-1]

    def open(self, tag: bytes, text: bytes) -> _Region:
        """Apply a start tag, and return the region of its element."""
        if tag == self._tags[-1] and tag in _OPTIONAL_END:
            self._pop()
        region = _make_element_region(self.region, tag, text)
        has_content = tag not in _VOID and not text.endswith(b"/>")
        if has_content and len(self._tags) < _DEPTH_MAX:
            self._tags.append(tag)
            self._regions.append(region)
        return region

    def close(self, tag: bytes) -> None:
        """Apply an end tag, which also closes the elements inside. A stray one has no effect."""
        if tag not in self._tags:
            return
        while self._tags[-1] != tag:
            self._pop()
        self._pop()

    def _pop(self) -> None:
        self._tags.pop()
        self._regions.pop()


def compare_pages(
    data: bytes, old_bytes: int, old_coding: bytes | None, new_coding: bytes | None
) -> Comparison:
    """Compare the first `old_bytes` of `data` with the rest.

    Raises:
        ValueError: A version is invalid or too large.
    """
    old_page = _decode_page(data[:old_bytes], old_coding)
    new_page = _decode_page(data[old_bytes:], new_coding)
    page_bytes = min(len(old_page), len(new_page))
    if old_page == new_page:
        return Comparison([], page_bytes)
    old_tokens, new_tokens = _tokenize(old_page), _tokenize(new_page)
    old, new = _group(old_tokens), _group(new_tokens)
    differing = {region for region in {*old, *new} if old[region] != new[region]}
    has_moved = _exclude(old_tokens, differing) != _exclude(new_tokens, differing)
    assets = _compare_assets(old_tokens, new_tokens)
    differences = [_describe(each, old[each], new[each], assets) for each in sorted(differing)]
    if len(differences) <= DIFFERENCES_MAX and not has_moved:
        return Comparison(differences, page_bytes)
    in_urls = [each for each in differences if each.has_other_asset_url or each.has_varying_url]
    in_urls.sort(key=lambda each: not each.has_other_asset_url)
    return Comparison(in_urls[:DIFFERENCES_MAX], page_bytes, is_restructured=True)


def list_tokens(html: bytes) -> list[tuple[str, bytes]]:
    """Return the comments, texts and tags of a page, each with the name of its region."""
    return [(region.name.partition(b"/")[2].decode(), text) for region, text in _tokenize(html)]


def _decode_page(body: bytes, coding: bytes | None) -> bytes:
    page = decode_start(body, coding, PAGE_BYTES_MAX + 1)
    if not 0 < len(page) <= PAGE_BYTES_MAX:
        raise ValueError("a page is empty, invalid or too large")
    return page


def _tokenize(html: bytes) -> list[_Token]:
    """Split a page into its comments, texts and tags, each with its region."""
    tokens: list[_Token] = []
    elements = _OpenElements()
    at = 0
    while match := _TOKEN.match(html, at):
        if len(tokens) >= TOKENS_MAX:
            raise ValueError("a page has too many elements")
        text = match[0]
        tag = (match["tag"] or b"").lower()
        at = match.end()
        if match["comment"]:
            tokens.append((elements.region.make_child(b"#comment", is_hidden=True), text))
        elif text.isspace():
            tokens.append((elements.region, text))
        elif not tag:
            tokens.append((elements.region.make_child(b"#text"), normalize_text(text)))
        elif match["slash"]:
            tokens.append((elements.region, text))
            elements.close(tag)
        else:
            region = elements.open(tag, text)
            tokens.append((region, normalize_tag(text)))
            if raw_text := _read_raw_text(html, at, tag):
                at += len(raw_text)
                if tag not in _WITHOUT_REFERENCES:
                    raw_text = normalize_text(raw_text)
                tokens.append((region.make_child(b"#text"), raw_text))
    return tokens


def _read_raw_text(html: bytes, at: int, tag: bytes) -> bytes:
    """Return the content that starts at `at` if it is not markup, as in a script."""
    if tag not in _RAW_TEXT:
        return b""
    end = _RAW_TEXT[tag].search(html, at)
    return html[at : end.start()] if end else b""


def _make_element_region(parent: _Region, tag: bytes, text: bytes) -> _Region:
    if tag == b"input" and _HIDDEN.search(text):
        name = _FIELD_NAME.search(text)
        return parent.make_child(b"input[%b]" % (name[1] if name else b""), is_hidden=True)
    # The classes of these two name the page, which would keep pages from sharing regions.
    label = None if tag in (b"html", b"body") else _LABEL.search(text)
    return parent.make_child(tag + b"." + label[1] if label else tag)


def _group(tokens: list[_Token]) -> defaultdict[_Region, list[bytes]]:
    groups = defaultdict[_Region, list[bytes]](list)
    for region, text in tokens:
        groups[region].append(text)
    return groups


def _exclude(tokens: list[_Token], regions: set[_Region]) -> list[_Token]:
    return [(region, text) for region, text in tokens if region not in regions]


def _compare_assets(old_tokens: list[_Token], new_tokens: list[_Token]) -> _OtherAssets:
    old = _find_urls((text for _, text in old_tokens), _ASSET_TAG)
    new = _find_urls((text for _, text in new_tokens), _ASSET_TAG)
    return _OtherAssets(old ^ new, _find_file_names(old) ^ _find_file_names(new))


def _find_urls(texts: Iterable[bytes], tag: re.Pattern[bytes]) -> set[bytes]:
    """Return the URLs, without fragments, in the attributes of the tags that match."""
    urls = set()
    for text in filter(tag.match, texts):
        for alternatives in _URL_ATTRIBUTE.findall(text):
            urls.add(b"".join(alternatives).partition(b"#")[0])
    return urls


def _find_file_names(urls: set[bytes]) -> set[bytes]:
    """Return the last path segments."""
    paths = (_AUTHORITY.sub(b"", url).partition(b"?")[0] for url in urls)
    return {path.rstrip(b"/").rpartition(b"/")[2] for path in paths} - {b""}


def _describe(
    region: _Region, old_texts: list[bytes], new_texts: list[bytes], assets: _OtherAssets
) -> Difference:
    old, new = _select_content(old_texts), _select_content(new_texts)
    if len(old) == len(new):
        replaced = _list_replaced(region, old, new)
        changed_count = len(replaced)
        size_bytes = sum(map(len, replaced))
    else:
        removed, added = _subtract(old, new), _subtract(new, old)
        changed_count = max(len(removed), len(added))
        size_bytes = max(sum(map(len, removed)), sum(map(len, added)))
    old_urls, new_urls = _find_urls(old, _START_TAG), _find_urls(new, _START_TAG)
    varying_names = _find_file_names(old_urls - new_urls) & _find_file_names(new_urls - old_urls)
    asset_urls = (old_urls ^ new_urls) & assets.urls
    return Difference(
        region=region.number,
        name=region.name.partition(b"/")[2].decode(),
        is_hidden=region.is_hidden,
        changed_count=changed_count,
        total_count=max(len(old), len(new)),
        size_bytes=size_bytes,
        has_varying_url=bool(varying_names),
        has_other_asset_url=bool(asset_urls),
        has_other_asset_name=bool(_find_file_names(asset_urls) & assets.names),
        is_numeric=not asset_urls and _mask_numbers(old) == _mask_numbers(new),
        is_relative_time=_differ_only_in_relative_times(old, new),
    )


def _mask_numbers(texts: list[bytes]) -> list[bytes]:
    return [_NUMBER.sub(b"0", text) for text in texts]


def _differ_only_in_relative_times(old: list[bytes], new: list[bytes]) -> bool:
    old, new = list(map(collapse_spaces, old)), list(map(collapse_spaces, new))
    return old != new and list(map(mask_relative_times, old)) == list(map(mask_relative_times, new))


def mask_relative_times(text: bytes) -> bytes:
    """Replace each phrase such as "5 minutes ago" in a text whose spaces are collapsed."""
    return _RELATIVE_TIME.sub(b"0", text)


def _select_content(texts: list[bytes]) -> list[bytes]:
    """Return the texts that are neither white space nor end tags."""
    return [text for text in texts if not text.isspace() and not text.startswith(b"</")]


def _list_replaced(region: _Region, old: list[bytes], new: list[bytes]) -> list[bytes]:
    """Compare two lists by position, and return the longer text of each pair that differs."""
    pairs = [(before, after) for before, after in zip(old, new, strict=True) if before != after]
    # MediaWiki has a request ID in a script that can exceed a tenth of a short page.
    if _SCRIPT_TEXT.search(region.name):
        pairs = [_strip_common_ends(before, after) for before, after in pairs]
    return [max(pair, key=len) for pair in pairs]


def _subtract(texts: list[bytes], others: list[bytes]) -> list[bytes]:
    remaining = Counter(texts) - Counter(others)
    return list(remaining.elements())


def _strip_common_ends(old: bytes, new: bytes) -> tuple[bytes, bytes]:
    start = _count_common_prefix(old, new)
    old, new = old[start:], new[start:]
    suffix_length = _count_common_prefix(old[::-1], new[::-1])
    return old[: len(old) - suffix_length], new[: len(new) - suffix_length]


def _count_common_prefix(old: bytes, new: bytes) -> int:
    return len(os.path.commonprefix([old, new]))  # noqa: RUF071 (these are not paths)
