"""Sequential prefetch: predicts the next media segment or page without prior requests.

A successor is either declared by a manifest or page (HLS, DASH, `rel=next`) or inferred from
numbering: after 6 and 7 comes 8. Numbering applies only to segments, images and list pages, never
to URLs such as /delete/4. Probabilities are learned per host and file extension, from uncached
successors only.

Source: RFC 8216 sections 4.1 and 4.3.2.5; ISO/IEC 23009-1 section 5.3.9.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from itertools import islice, pairwise, takewhile
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import urljoin
from xml.etree import ElementTree

if TYPE_CHECKING:
    from collections.abc import Iterator

NAMED_MAX: Final = 16_384
"""Entries in each table; about 5 MB for declared successors."""
SEGMENTS_MAX: Final = 1_024
"""Segments read from one manifest. Later ones are predicted by numbering."""
QUALITIES_MAX: Final = 16
TAGS_MAX: Final = 4 * SEGMENTS_MAX
"""Maximum XML tags. Each representation may scan all of them while the event loop waits."""
URL_LENGTH_MAX: Final = 512
HORIZON_S: Final = 300.0
"""Time after which an unrequested successor counts as a wrong prediction."""
_PRIOR_WEIGHT: Final = 4
_PRIORS: Final = {False: 0.85, True: 0.4}
"""Prior probability, keyed by `is_document`: a player continues, but a reader may not."""
_SEEN_MAX: Final = 256
_NUMBER: Final = re.compile(r"[0-9]{1,18}")
_MEDIA: Final = re.compile(
    r"[^?]*\.(?:ts|m4[sav]|mp[34]|cmf[vat]|aac|[ae]c3|webm|(?:web)?vtt|jpe?g|png|gif|webp|avif)"
    r"(?=\?|\Z)",
    re.IGNORECASE,
)
_SEGMENT: Final = re.compile(
    rb"\.(?:ts|m4[sav]|mp[34]|cmf[vat]|aac|[ae]c3|webm|(?:web)?vtt)$", re.IGNORECASE
)
_MANIFEST_TYPE: Final = re.compile(
    rb"^content-type:.*(?:mpegurl|dash\+xml)", re.IGNORECASE | re.MULTILINE
)
_PAGE: Final = re.compile(r"/page[/-]?([0-9]+)(?:/|\.html)?(?=\?|\Z)|[?&]paged?=([0-9]+)(?=&|\Z)")
_MAP: Final = re.compile(r'#EXT-X-MAP:.*?URI="([^"]+)"')
_IDENTIFIER: Final = re.compile(r"\$(\w+)(?:%0([0-9]{1,2})d)?\$")
_NUMBERED_FIRST: Final = 2
KeyT = TypeVar("KeyT")
ValueT = TypeVar("ValueT")


class SequencePredictor:
    """Predictor of the next URL in a playlist or numbered series. Not thread-safe."""

    def __init__(self) -> None:
        self._named: OrderedDict[str, str] = OrderedDict()
        self._expected: OrderedDict[int, tuple[float, int]] = OrderedDict()
        self._counts: OrderedDict[int, tuple[float, float]] = OrderedDict()

    def add_chain(self, chain: list[str]) -> None:
        """Record that each URL in `chain` is followed by the next one."""
        for url, successor in pairwise(chain):
            if url != successor:
                _put_lru(self._named, url, successor)

    def record_request(self, url: bytes, now_s: float) -> None:
        """Record that a client has requested a URL, which may have been predicted."""
        while self._expected and next(iter(self._expected.values()))[0] < now_s:
            self._count(self._expected.popitem(last=False)[1][1], was_requested=False)
        if (expected := self._expected.pop(hash(url), None)) is not None:
            self._count(expected[1], was_requested=True)

    def predict_next(self, url: str, previous: str = "") -> str:
        """Return the next URL in a sequence, or "" if there is none.

        Args:
            previous: The same client's last URL that differs from `url` only in its numbers.
        """
        return self._named.get(url) or _count_up(url, previous)

    def expect(self, url: bytes, now_s: float, *, is_document: bool) -> float:
        """Return the probability that `url`, the uncached next URL of a sequence, will be
        requested.

        The estimate is learned per host and file extension, and this prediction is remembered to
        update it. Returns 0 if the URL has already been predicted.
        """
        if hash(url) in self._expected:
            return 0.0
        host, _, path = url.partition(b"://")[2].partition(b"?")[0].partition(b"/")
        name = path.rpartition(b"/")[2]
        group = hash((host, name.rpartition(b".")[2] if b"." in name else b"", is_document))
        _put_lru(self._expected, hash(url), (now_s + HORIZON_S, group))
        requested, seen = self._counts.get(group, (0.0, 0.0))
        return (requested + _PRIORS[is_document] * _PRIOR_WEIGHT) / (seen + _PRIOR_WEIGHT)

    def forget(self, prefixes: tuple[str, ...]) -> None:
        """Remove the declared successors from or to URLs with these prefixes."""
        for url, successor in list(self._named.items()):
            if url.startswith(prefixes) or successor.startswith(prefixes):
                del self._named[url]

    def _count(self, group: int, *, was_requested: bool) -> None:
        requested, seen = self._counts.get(group, (0.0, 0.0))
        kept = 1 - (seen >= _SEEN_MAX) / 2
        _put_lru(self._counts, group, (requested * kept + was_requested, seen * kept + 1))


def is_numbered(url: str) -> bool:
    """Whether a URL has a number that may be counted up."""
    return _is_short(url) and any(_may_count(url, number) for number in _find_numbers(url))


def is_segment(url: bytes) -> bool:
    """Whether a URL has the extension of audio or video, so that a manifest may list it."""
    return _SEGMENT.search(url.partition(b"?")[0]) is not None


def is_manifest(url: bytes, header_lines: bytes) -> bool:
    """Whether a response is an HLS or DASH manifest, by its URL or its stored headers."""
    is_named = url.partition(b"?")[0].endswith((b".m3u8", b".mpd"))
    return is_named or _MANIFEST_TYPE.search(header_lines) is not None


def _find_numbers(url: str) -> list[re.Match[str]]:
    return list(_NUMBER.finditer(url, url.find("/", len("https://"))))


def _count_up(url: str, previous: str) -> str:
    """Return the URL with the next number if exactly one has advanced by 1, or ""."""
    pairs = zip(_find_numbers(url), _find_numbers(previous), strict=False)
    moved = [(number, before) for number, before in pairs if number[0] != before[0]]
    if len(moved) != 1 or int(moved[0][0][0]) != int(moved[0][1][0]) + 1:
        return ""
    if not _may_count(url, number := moved[0][0]):
        return ""
    following = str(int(number[0]) + 1).zfill(len(number[0]))
    return url[: number.start()] + following + url[number.end() :]


def _may_count(url: str, number: re.Match[str]) -> bool:
    """Whether the number is in the path of a segment or image, or is a page number."""
    if (media := _MEDIA.match(url)) is not None:
        return number.end() < media.end()
    return any(number.span() in (page.span(1), page.span(2)) for page in _PAGE.finditer(url))


def read_manifest(url: str, text: bytes) -> list[list[str]]:
    """Parse an HLS or DASH manifest into lists of URLs in playback order.

    Only segments on the manifest's host are included, because anyone may have uploaded it. An
    invalid manifest yields no URLs.
    """
    try:
        if text.startswith(b"#EXTM3U"):
            chains = [_read_playlist(url, text.decode("latin-1"))]
        else:
            chains = list(_read_dash(url, text.decode())) if _is_safe_xml(text) else []
    except (ValueError, LookupError, ElementTree.ParseError):
        return []
    site = url[: url.index("/", len("https://")) + 1]
    return [[one for one in chain if one == url or _may_follow(one, site)] for chain in chains]


def _is_safe_xml(text: bytes) -> bool:
    """Whether the XML is small and declares no entities. UTF-16 could hide them, so it fails."""
    is_plain = b"\0" not in text and b"<!" not in text.replace(b"<!--", b"")
    return is_plain and text.count(b"<") <= TAGS_MAX


def _may_follow(url: str, site: str) -> bool:
    is_visible = url.isascii() and url.isprintable() and " " not in url and "#" not in url
    return is_visible and url.startswith(site) and _is_short(url) and bool(_MEDIA.match(url))


def _is_short(url: str) -> bool:
    return len(url) <= URL_LENGTH_MAX


def _read_playlist(url: str, text: str) -> list[str]:
    if "#EXTINF" not in text:
        return []  # A master playlist, from which the player chooses.
    # Live playback starts near the end. The last line may be truncated.
    chain = [url] if "#EXT-X-ENDLIST" in text or "#EXT-X-PLAYLIST-TYPE:VOD" in text else []
    for line in islice(text.split("\n")[:-1], 4 * SEGMENTS_MAX):
        begin = _MAP.match(line)
        target = begin[1] if begin else line.strip()
        if target and not target.startswith("#") and len(chain) < SEGMENTS_MAX:
            chain.append(_join(url, target))
    return chain


def _read_dash(url: str, text: str) -> Iterator[list[str]]:
    root, left = ElementTree.fromstring(text), SEGMENTS_MAX  # noqa: S314 (it declares no entity)
    qualities = (
        (period, group, quality)
        for period in root.iterfind("{*}Period")
        for group in period.iterfind("{*}AdaptationSet")
        for quality in group.iterfind("{*}Representation")
    )
    for period, group, quality in islice(qualities, QUALITIES_MAX):
        base = url
        for level in (root, period, group, quality):
            base = _join(base, (level.findtext("{*}BaseURL") or "").strip())
        targets = filter(None, islice(_find_segments(group, quality), left // 2))
        chain = list(takewhile(_is_short, (_join(base, target) for target in targets)))
        left -= len(chain)
        yield chain


def _find_segments(group: ElementTree.Element, quality: ElementTree.Element) -> Iterator[str]:
    for each in quality.iterfind("{*}SegmentList/*"):
        yield each.get("sourceURL") or each.get("media") or ""
    template = next((t for at in (quality, group) for t in at.iterfind("{*}SegmentTemplate")), None)
    if template is None:
        return
    values = {"RepresentationID": quality.get("id", ""), "Bandwidth": quality.get("bandwidth", "")}

    def fill(pattern: str) -> str:
        short = pattern[:URL_LENGTH_MAX]
        return _IDENTIFIER.sub(lambda found: values[found[1]].zfill(int(found[2] or 0)), short)

    yield fill(template.get("initialization", ""))
    for number, time in enumerate(_find_times(template), int(template.get("startNumber", "1"))):
        values |= {"Number": str(number), "Time": str(time)}
        yield fill(template.get("media", ""))


def _find_times(template: ElementTree.Element) -> Iterator[int]:
    """Yield each segment's start time. Without a timeline, assume the first segments exist."""
    time, runs = 0, template.findall("{*}SegmentTimeline/{*}S")
    yield from () if runs else range(_NUMBERED_FIRST)
    for run in runs:
        time = int(run.get("t", time))
        for _ in range(max(0, int(run.get("r", "0"))) + 1):
            yield time
            time += int(run.attrib["d"])


def _join(base: str, target: str) -> str:
    """Resolve a URL, with a fast path for the plain names that fill most manifests."""
    if target and target[0] not in "/.?" and ":" not in target and "./" not in target:
        return base.partition("?")[0].rpartition("/")[0] + "/" + target
    return target if target.startswith(("http://", "https://")) else urljoin(base, target)


def _put_lru(table: OrderedDict[KeyT, ValueT], key: KeyT, value: ValueT) -> None:
    table[key] = value
    table.move_to_end(key)
    if len(table) > NAMED_MAX:
        table.popitem(last=False)
