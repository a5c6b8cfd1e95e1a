"""Sequential prefetch: predicts the next media segment or page without prior requests.

A successor is either declared by a manifest or page (HLS, DASH, `rel=next`) or inferred from
numbering: after 6 and 7 comes 8. Numbering applies only to segments, images and list pages, never
to URLs such as /delete/4. Probabilities are learned per host and file extension, from uncached
successors only.
"""

from __future__ import annotations

import re
from itertools import pairwise
from typing import Final, NamedTuple

from neuro.edge.parsing.references import MEDIA_URL
from neuro.util.bounded_table import BoundedTable
from neuro.util.key_parts import split_key

NAMED_MAX: Final = 16_384
"""The number of entries in each table of the predictor for URL sequences. The largest table, which
maps a URL to the next one in its playlist, then takes about 5 MB.
"""
URL_LENGTH_MAX: Final = 512
HORIZON_S: Final = 300.0
"""If the predicted next URL of a sequence is not requested within this time, the prediction counts
as wrong.
"""
_PRIOR_WEIGHT: Final = 4
_PRIORS: Final = {False: 0.85, True: 0.4}
"""The initial probability that the next URL of a sequence is requested, by whether it is a page. A
video player usually continues, but the reader of a paginated list often does not.
"""
_SEEN_MAX: Final = 256
_NUMBER: Final = re.compile(r"[0-9]{1,18}")
_SEGMENT: Final = re.compile(
    rb"\.(?:ts|m4[sav]|mp[34]|cmf[vat]|aac|[ae]c3|webm|(?:web)?vtt)$", re.IGNORECASE
)
_MANIFEST_TYPE: Final = re.compile(rb"\ncontent-type:.*(?:mpegurl|dash\+xml)")
_PAGE: Final = re.compile(r"/page[/-]?([0-9]+)(?:/|\.html)?(?=\?|\Z)|[?&]paged?=([0-9]+)(?=&|\Z)")


class _Prediction(NamedTuple):
    """The predicted next URL of a sequence, while it awaits a request. Without one by `deadline_s`,
    the prediction counts as wrong.
    """

    deadline_s: float
    group: int
    """A hash of the URL's host, its file extension and whether it is a page. Predictions with the
    same hash share one learned probability of being correct.
    """


class SequencePredictor:
    """Predictor of the next URL in a playlist or numbered series. Not thread-safe."""

    def __init__(self) -> None:
        self._named: BoundedTable[str, str] = BoundedTable(NAMED_MAX)
        self._expected: BoundedTable[int, _Prediction] = BoundedTable(NAMED_MAX)  # By URL hash.
        self._counts: BoundedTable[int, tuple[float, float]] = BoundedTable(NAMED_MAX)
        """How many predictions of the next URL in a sequence were correct, and how many were made,
        for each combination of host and kind of URL.
        """

    def add_chain(self, chain: list[str]) -> None:
        """Record that each URL in `chain` is followed by the next one."""
        for url, successor in pairwise(chain):
            if url != successor:
                self._named[url] = successor

    def record_request(self, url: bytes, now_s: float) -> None:
        """Record that a client has requested a URL. If it was predicted as the next one of a
        sequence, that prediction counts as correct.
        """
        self._expire_predictions(now_s)
        prediction = self._expected.pop(hash(url), None)
        if prediction is not None:
            self._count(prediction.group, was_requested=True)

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
        group = _hash_group(url, is_document=is_document)
        self._expected[hash(url)] = _Prediction(now_s + HORIZON_S, group)
        requested, seen = self._counts.get(group, (0.0, 0.0))
        return (requested + _PRIORS[is_document] * _PRIOR_WEIGHT) / (seen + _PRIOR_WEIGHT)

    def forget(self, prefixes: tuple[str, ...]) -> None:
        """Forget the order of URLs that playlists and pages have declared, wherever the earlier or
        the later URL has one of these prefixes.
        """
        for url, successor in list(self._named.items()):
            if url.startswith(prefixes) or successor.startswith(prefixes):
                del self._named[url]

    def _expire_predictions(self, now_s: float) -> None:
        while self._expected:
            oldest = next(iter(self._expected.values()))
            if oldest.deadline_s >= now_s:
                return
            self._expected.popitem(last=False)
            self._count(oldest.group, was_requested=False)

    def _count(self, group: int, *, was_requested: bool) -> None:
        requested, seen = self._counts.get(group, (0.0, 0.0))
        if seen >= _SEEN_MAX:
            requested /= 2
            seen /= 2
        if was_requested:
            requested += 1
        self._counts[group] = (requested, seen + 1)


def is_numbered(url: str) -> bool:
    """Whether a URL has a number that may be incremented to predict the next request, as in a video
    segment, a numbered image or `?page=2`.
    """
    return len(url) <= URL_LENGTH_MAX and any(_may_count(url, each) for each in _find_numbers(url))


def is_segment(url: bytes) -> bool:
    """Whether a URL has the extension of audio or video, so that a manifest may list it."""
    return _SEGMENT.search(url.partition(b"?")[0]) is not None


def is_manifest(url: bytes, header_lines: bytes) -> bool:
    """Whether a response is an HLS or DASH manifest, by its URL or its stored headers."""
    is_named = url.partition(b"?")[0].endswith((b".m3u8", b".mpd"))
    return is_named or _MANIFEST_TYPE.search(b"\n" + header_lines.lower()) is not None


def _hash_group(url: bytes, *, is_document: bool) -> int:
    _, _, host, target = split_key(url)
    name = target.partition(b"?")[0].rpartition(b"/")[2]
    extension = name.rpartition(b".")[2] if b"." in name else b""
    return hash((host, extension, is_document))


def _find_numbers(url: str) -> list[re.Match[str]]:
    return list(_NUMBER.finditer(url, len(split_key(url).base)))


def _count_up(url: str, previous: str) -> str:
    """Predict the next URL of a numbered series: after `seg6.ts` and `seg7.ts`, return `seg8.ts`.

    Returns "" unless exactly one number has risen by 1 from `previous` to `url`, and it is one that
    is safe to increment.
    """
    pairs = zip(_find_numbers(url), _find_numbers(previous), strict=False)
    changed = [(number, before) for number, before in pairs if number.group() != before.group()]
    if len(changed) != 1:
        return ""
    number, before = changed[0]
    digits = number.group()
    if int(digits) != int(before.group()) + 1 or not _may_count(url, number):
        return ""
    following = str(int(digits) + 1).zfill(len(digits))
    return url[: number.start()] + following + url[number.end() :]


def _may_count(url: str, number: re.Match[str]) -> bool:
    """Whether a number in a URL is safe to increment for a prefetch: it must be in the path of a
    media segment or image, or be a page number. Any other may be an ID, as in `/delete/4`.
    """
    if (media := MEDIA_URL.match(url)) is not None:
        return number.end() < media.end()
    return any(number.span() in (page.span(1), page.span(2)) for page in _PAGE.finditer(url))
