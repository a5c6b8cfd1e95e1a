"""Reads the segments of HLS and DASH manifests.

Source: RFC 8216 sections 4.1 and 4.3.2.5; ISO/IEC 23009-1 section 5.3.9.
"""

from __future__ import annotations

import re
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final
from urllib.parse import urljoin
from xml.etree import ElementTree

from neuro.edge.parsing.references import MEDIA_URL, SEGMENTS_MAX
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Iterator

QUALITIES_MAX: Final = 16
TAGS_MAX: Final = 4 * SEGMENTS_MAX
"""Maximum XML tags. Each representation may scan all of them."""
URL_LENGTH_MAX: Final = 512
_MAP: Final = re.compile(r'#EXT-X-MAP:.*?URI="([^"]+)"')
_IDENTIFIER: Final = re.compile(r"\$(\w+)(?:%0([0-9]{1,2})d)?\$")
_ASSUMED_SEGMENTS: Final = 2
"""The segments that a DASH template without a timeline is assumed to have."""


def read_manifest(url: str, text: bytes) -> list[list[str]]:
    """Parse an HLS or DASH manifest into lists of URLs in playback order.

    Only segments on the manifest's host are included, because anyone may have published it. An
    invalid manifest yields no URLs.
    """
    try:
        if text.startswith(b"#EXTM3U"):
            chains = [_read_playlist(url, text.decode("latin-1"))]
        elif _is_safe_xml(text):
            chains = list(_read_dash(url, text.decode()))
        else:
            return []
    except ValueError, LookupError, ElementTree.ParseError:
        return []
    site = split_key(url).base + "/"

    def select_allowed(chain: list[str]) -> list[str]:
        return [each for each in chain if each == url or _may_follow(each, site)]

    return [select_allowed(chain) for chain in chains]


def _is_safe_xml(text: bytes) -> bool:
    """Whether the XML is small and declares no entities. UTF-16 could hide them, so it fails."""
    is_plain = b"\0" not in text and b"<!" not in text.replace(b"<!--", b"")
    return is_plain and text.count(b"<") <= TAGS_MAX


def _may_follow(url: str, site: str) -> bool:
    is_visible = url.isascii() and url.isprintable() and " " not in url and "#" not in url
    return is_visible and url.startswith(site) and _is_short(url) and bool(MEDIA_URL.match(url))


def _is_short(url: str) -> bool:
    return len(url) <= URL_LENGTH_MAX


def _read_playlist(url: str, text: str) -> list[str]:
    if "#EXTINF" not in text:
        return []  # A master playlist, from which the player chooses.
    is_on_demand = "#EXT-X-ENDLIST" in text or "#EXT-X-PLAYLIST-TYPE:VOD" in text
    # Live playback starts near the end, so the first segment does not follow the playlist.
    chain = [url] if is_on_demand else []
    complete_lines = text.split("\n")[:-1]  # The last line may be truncated.
    for line in islice(complete_lines, 4 * SEGMENTS_MAX):
        initialization = _MAP.match(line)
        target = initialization[1] if initialization else line.strip()
        if target and not target.startswith("#") and len(chain) < SEGMENTS_MAX:
            chain.append(_join(url, target))
    return chain


def _read_dash(url: str, text: str) -> Iterator[list[str]]:
    root = ElementTree.fromstring(text)  # noqa: S314 (it declares no entity)
    segments_left = SEGMENTS_MAX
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
        segments = islice(_find_segments(group, quality), segments_left // 2)
        urls = (_join(base, target) for target in segments if target)
        chain = list(takewhile(_is_short, urls))
        segments_left -= len(chain)
        yield chain


def _find_segments(group: ElementTree.Element, quality: ElementTree.Element) -> Iterator[str]:
    for each in quality.iterfind("{*}SegmentList/*"):
        yield each.get("sourceURL") or each.get("media") or ""
    template = quality.find("{*}SegmentTemplate")
    if template is None:
        template = group.find("{*}SegmentTemplate")
    if template is None:
        return
    values = {"RepresentationID": quality.get("id", ""), "Bandwidth": quality.get("bandwidth", "")}

    def substitute(identifier: re.Match[str]) -> str:
        name, width = identifier.groups()
        return values[name].zfill(int(width or 0))

    def fill(pattern: str) -> str:
        return _IDENTIFIER.sub(substitute, pattern[:URL_LENGTH_MAX])

    yield fill(template.get("initialization", ""))
    first_number = int(template.get("startNumber", "1"))
    for number, time in enumerate(_list_start_times(template), first_number):
        values["Number"] = str(number)
        values["Time"] = str(time)
        yield fill(template.get("media", ""))


def _list_start_times(template: ElementTree.Element) -> Iterator[int]:
    """Yield the start time of each segment of a DASH `SegmentTemplate`.

    Each `S` element of its timeline is a run of segments, with a start time `t`, a duration `d`
    and `r` repetitions. Without a timeline, URLs have only numbers, and the times are placeholders.
    """
    runs = template.findall("{*}SegmentTimeline/{*}S")
    if not runs:
        yield from range(_ASSUMED_SEGMENTS)
        return
    time = 0
    for run in runs:
        time = int(run.get("t", time))
        repeat_count = max(0, int(run.get("r", "0")))
        for _ in range(1 + repeat_count):
            yield time
            time += int(run.attrib["d"])


def _join(base: str, target: str) -> str:
    """Resolve a URL, with a fast path for the plain names that fill most manifests."""
    if target and target[0] not in "/.?" and ":" not in target and "./" not in target:
        directory = base.partition("?")[0].rpartition("/")[0]
        return f"{directory}/{target}"
    if target.startswith(("http://", "https://")):
        return target
    return urljoin(base, target)
