"""Learns which write requests change a site's public pages.

Any client can send a write request with a cookie, and most real ones are carts and autosaves.
Requests are grouped by their *signature*: the method, the URL pattern, and the status and the
header names of the response. The origin chooses the last two, so a request that it rejects
usually differs from an editor's.

A signature is *trusted* at first if it has one of the site's edit paths. It loses that after many
requests without an effect, and gains it when a change follows one of its requests.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum, auto
from fnmatch import fnmatchcase
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.features.learning.stale.change_history import url_pattern

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.http.headers import Headers
    from neuro.engine.write_requests import WriteRequest

SIGNATURES_MAX: Final = 256
BURST: Final = 10.0
REFILL_S: Final = 20.0
"""A signature may invalidate the site `BURST` times without an effect, then once per interval.
The interval doubles with every `BURST` further times.
"""
UNPROVEN_BURST: Final = 20.0
"""The same limit for all signatures that have the same response and have never had an effect."""
EDIT_PATH_TRIALS: Final = 15
LEARNED_TRIALS: Final = 3
"""Requests without an effect that end the trust in a signature, with and without an edit path."""
CHECK_ALL_FACTOR: Final = 3
"""Up to this multiple of its trials, a request to an edit path still has all pages checked."""
HALF_LIFE_S: Final = 6 * 3_600
"""Time in which the count of requests without an effect halves."""
FLOOD_S: Final = 3.0
"""Requests that follow each other faster than this are not a person's."""
EFFECT_S: Final = 60.0
"""Time after a request within which a change counts as its effect."""
_LOGIN: Final = re.compile(rb"[/:=](?:wp-|user)?(?:log|sign)[-_]?(?:in|on)(?:\.php)?/?(?:[?&#]|$)")
_ACTION: Final = re.compile(rb"[?&](?:action|do|rest_route)=([^&]{0,64})")
_ID: Final = re.compile(rb"[0-9a-f-]{16,}")
_TARGET_BYTES_MAX: Final = 512


class Reaction(Enum):
    """What a node does about a write request."""

    SAMPLE = auto()
    """Check a few pages in the background."""
    CHECK_ALL = auto()
    """Check all pages of a small site in the background."""
    FLOOD = auto()
    """Like `CHECK_ALL`, for a flood of requests whose first ones have just invalidated the site."""
    INVALIDATE = auto()
    """Invalidate the site's pages before the client gets its response."""


@dataclass(slots=True)
class _RateLimit:
    burst: float
    used: float = 0.0
    admitted: float = 0.0
    """The decayed number of admitted requests since the last effect."""
    at_s: float = 0.0

    def take(self, now_s: float) -> bool:
        """Count a request. Rejected ones use tokens too, so a flood never gets another one."""
        passed_s = abs(now_s - (self.at_s or now_s))
        self.admitted *= 0.5 ** (passed_s / HALF_LIFE_S)
        refilled: float = passed_s / REFILL_S * 0.5 ** (self.admitted // BURST)
        used = max(0.0, self.used - refilled) + 1
        self.used, self.at_s = min(self.burst, used), now_s
        self.admitted += used <= self.burst
        return used <= self.burst

    def reset(self) -> None:
        self.used = self.admitted = 0.0


@dataclass(slots=True)
class _Signature:
    limit: _RateLimit
    has_had_effect: bool = False
    may_be_cause: bool = False
    """Whether the next change can be attributed to its last request."""


class WriteHistory:
    """The signatures of one site."""

    def __init__(self) -> None:
        self._signatures: OrderedDict[int, _Signature] = OrderedDict()
        self._unproven: dict[object, _RateLimit] = {}  # By the form of the response.
        self._invalidated_by: _RateLimit | None = None
        self._invalidated_s = 0.0

    def record_request(
        self, request: WriteRequest, now_s: float, *, has_surplus: bool = True
    ) -> Reaction:
        """Count a write request that the origin has accepted, and return the reaction to it.

        Args:
            has_surplus: Whether the site's budget is above its reserve. If not, trust ends sooner.
        """
        if request.is_announced:
            self._invalidated_s, self._invalidated_by = now_s, None
            return Reaction.INVALIDATE
        if _LOGIN.search(request.location[:_TARGET_BYTES_MAX].lower()):
            return Reaction.SAMPLE
        signature = self._open(_compute_signature(request))
        is_edit_path = request.is_edit_path and not _is_page_view(request)
        shared = signature.limit if signature.has_had_effect else self._open_unproven(request)
        is_slow = abs(now_s - max(shared.at_s, signature.limit.at_s)) > FLOOD_S
        is_rare = signature.limit.take(now_s) and (signature.has_had_effect or shared.take(now_s))
        count, is_lenient = round(signature.limit.admitted), is_edit_path and has_surplus
        trials = EDIT_PATH_TRIALS if is_lenient else LEARNED_TRIALS
        if count <= trials:
            is_trusted = is_edit_path or signature.has_had_effect
        else:  # Saving a draft and publishing it often have the same signature.
            is_trusted = is_lenient and signature.has_had_effect
        if is_rare and is_trusted:
            signature.may_be_cause, self._invalidated_s, self._invalidated_by = True, now_s, shared
            return Reaction.INVALIDATE
        since_s = abs(now_s - self._invalidated_s)
        signature.may_be_cause = (is_rare or is_slow) and since_s > EFFECT_S
        if not is_rare and is_edit_path:
            is_flood = shared is self._invalidated_by and since_s <= FLOOD_S
            return Reaction.FLOOD if is_flood else Reaction.CHECK_ALL
        is_uncertain = is_rare and count <= trials * (CHECK_ALL_FACTOR if is_edit_path else 1)
        return Reaction.CHECK_ALL if is_uncertain else Reaction.SAMPLE

    def record_change(self, now_s: float) -> None:
        """Attribute an unexpected change of a page to the recent write requests."""
        for signature in self._signatures.values():
            if signature.may_be_cause and abs(now_s - signature.limit.at_s) <= EFFECT_S:
                signature.has_had_effect = True
                signature.limit.reset()
            signature.may_be_cause = False

    def export(self) -> list[tuple[int, bool, int]]:
        """Return what was learned, without any URL."""
        return [
            (name, s.has_had_effect, round(s.limit.admitted))
            for name, s in self._signatures.items()
        ]

    def restore(self, rows: list[tuple[int, bool, int]]) -> None:
        """Continue from the result of `export`."""
        for name, has_had_effect, requests in rows:
            signature = self._open(name)
            signature.has_had_effect, signature.limit.admitted = has_had_effect, abs(requests)

    def _open_unproven(self, request: WriteRequest) -> _RateLimit:
        form = request.is_edit_path, request.status, request.header_names
        is_allowed = form in self._unproven or len(self._unproven) < SIGNATURES_MAX
        return self._unproven.setdefault(form if is_allowed else None, _RateLimit(UNPROVEN_BURST))

    def _open(self, name: int) -> _Signature:
        signatures = self._signatures
        if name not in signatures:
            if len(signatures) >= SIGNATURES_MAX:  # Invented URLs must not displace the editors'.
                unproven = (key for key, each in signatures.items() if not each.has_had_effect)
                del signatures[next(unproven, next(iter(signatures)))]
            signatures[name] = _Signature(_RateLimit(BURST))
        signatures.move_to_end(name)
        return signatures[name]


def is_from_edit_page(target: bytes, headers: Headers, edit_paths: Iterable[str]) -> bool:
    """Whether a page at an edit path has sent a request to a script in its own subdirectory.

    WordPress's Quick Edit and Customizer save through `admin-ajax.php`, which visitors use too.
    Requests that ask for JSON are excluded, because every open admin page polls that way.
    """
    referer = (headers.get(b"referer") or b"")[:_TARGET_BYTES_MAX].partition(b"?")[0]
    page = b"/" + referer.partition(b"://")[2].partition(b"/")[2]
    directory = target.partition(b"?")[0].rpartition(b"/")[0]
    return (
        page.rpartition(b"/")[0] == directory != b""
        and not (headers.get(b"accept") or b"").startswith(b"application/json")
        and any(fnmatchcase(page.decode("latin-1"), pattern) for pattern in edit_paths)
    )


def _is_page_view(request: WriteRequest) -> bool:
    """Whether a front controller has only rendered a page, which it does for any method."""
    path, target = request.target.partition(b"?")[0], request.target[:_TARGET_BYTES_MAX]
    return path == b"/index.php" and request.status == HTTPStatus.OK and not _ACTION.search(target)


def _compute_signature(request: WriteRequest) -> int:
    target = request.target[:_TARGET_BYTES_MAX]
    segments = _ID.sub(b"0", target.partition(b"?")[0]).split(b"/")
    # Script names such as `admin-ajax.php` are not slugs.
    path = [each if b"." in each else url_pattern(each) for each in segments]
    actions = map(url_pattern, _ACTION.findall(target))
    response = b"%d %d %d" % (request.is_edit_path, request.status, request.header_names)
    return crc32(b" ".join((request.method, *path, *actions, response)))
