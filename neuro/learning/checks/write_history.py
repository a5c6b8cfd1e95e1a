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
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.learning.stale.change_history import url_pattern

if TYPE_CHECKING:
    from neuro.engine.write_requests import WriteRequest

SIGNATURES_MAX: Final = 256
BURST: Final = 10.0
REFILL_S: Final = 20.0
"""A signature may invalidate the site `BURST` times without an effect, then once per interval."""
UNPROVEN_BURST: Final = 20.0
"""The same limit for all signatures together that have never had an effect."""
EDIT_PATH_TRIALS: Final = 15
LEARNED_TRIALS: Final = 3
"""Requests without an effect that end the trust in a signature, with and without an edit path."""
EFFECT_S: Final = 60.0
"""Time after a request within which a change counts as its effect."""
_LOGIN: Final = re.compile(rb"(?<![a-z])(?:user)?(?:log|sign)[-_]?(?:in|on)(?:\.php)?/?(?:[?&#]|$)")
_ACTION: Final = re.compile(rb"[?&](?:action|do|rest_route)=([^&]{0,64})")
_ID: Final = re.compile(rb"[0-9a-f-]{16,}")
_TARGET_BYTES_MAX: Final = 512


class Reaction(Enum):
    """What a node does about a write request."""

    NONE = auto()
    SAMPLE = auto()
    """Check a few pages in the background."""
    CHECK_ALL = auto()
    """Check all pages of a small site in the background."""
    FLOOD = auto()
    """Like `CHECK_ALL`, for a request that only its rate keeps from invalidating the site."""
    INVALIDATE = auto()
    """Invalidate the site's pages before the client gets its response."""


@dataclass(slots=True)
class _RateLimit:
    burst: float
    used: float = 0.0
    at_s: float = 0.0

    def take(self, now_s: float) -> bool:
        """Count a request. Rejected ones count too, so a flood never gets another token."""
        used = max(0.0, self.used - abs(now_s - self.at_s) / REFILL_S) + 1
        self.used, self.at_s = min(self.burst, used), now_s
        return used <= self.burst


@dataclass(slots=True)
class _Signature:
    limit: _RateLimit
    has_had_effect: bool = False
    requests: int = 0
    """Requests since its last effect."""
    may_be_cause: bool = False
    """Whether the next change can be attributed to its last request."""


class WriteHistory:
    """The signatures of one site."""

    def __init__(self) -> None:
        self._signatures: OrderedDict[int, _Signature] = OrderedDict()
        self._unproven = {each: _RateLimit(UNPROVEN_BURST) for each in (False, True)}
        self._invalidated_s = 0.0

    def record_request(self, request: WriteRequest, now_s: float) -> Reaction:
        """Count a write request that the origin has accepted, and return the reaction to it."""
        if request.is_announced:
            return Reaction.INVALIDATE
        if _LOGIN.search(request.location[:_TARGET_BYTES_MAX].lower()):
            return Reaction.NONE
        signature, is_edit_path = self._open(_compute_signature(request)), request.is_edit_path
        signature.requests += 1
        is_rare = signature.limit.take(now_s) and (
            signature.has_had_effect or self._unproven[is_edit_path].take(now_s)
        )
        is_on_trial = signature.requests <= (EDIT_PATH_TRIALS if is_edit_path else LEARNED_TRIALS)
        # Saving a draft and publishing it often have the same signature.
        is_trusted = is_edit_path + signature.has_had_effect + is_on_trial >= 2
        signature.may_be_cause = is_rare and (is_trusted or now_s - self._invalidated_s > EFFECT_S)
        if not is_rare:
            return Reaction.FLOOD if is_edit_path else Reaction.SAMPLE
        if not is_trusted:
            return Reaction.CHECK_ALL if is_on_trial else Reaction.SAMPLE
        self._invalidated_s = now_s
        return Reaction.INVALIDATE

    def record_change(self, now_s: float) -> None:
        """Attribute an unexpected change of a page to the recent write requests."""
        for signature in self._signatures.values():
            if signature.may_be_cause and abs(now_s - signature.limit.at_s) <= EFFECT_S:
                signature.has_had_effect, signature.requests, signature.limit.used = True, 0, 0.0
            signature.may_be_cause = False

    def export(self) -> list[tuple[int, bool, int]]:
        """Return what was learned, without any URL."""
        return [(name, s.has_had_effect, s.requests) for name, s in self._signatures.items()]

    def restore(self, rows: list[tuple[int, bool, int]]) -> None:
        """Continue from the result of `export`."""
        for name, has_had_effect, requests in rows:
            signature = self._open(name)
            signature.has_had_effect, signature.requests = has_had_effect, requests

    def _open(self, name: int) -> _Signature:
        signatures = self._signatures
        if name not in signatures:
            if len(signatures) >= SIGNATURES_MAX:  # Invented URLs must not displace the editors'.
                unproven = (key for key, each in signatures.items() if not each.has_had_effect)
                del signatures[next(unproven, next(iter(signatures)))]
            signatures[name] = _Signature(_RateLimit(BURST))
        signatures.move_to_end(name)
        return signatures[name]


def _compute_signature(request: WriteRequest) -> int:
    target = request.target[:_TARGET_BYTES_MAX]
    segments = _ID.sub(b"0", target.partition(b"?")[0]).split(b"/")
    # Script names such as `admin-ajax.php` are not slugs.
    path = [each if b"." in each else url_pattern(each) for each in segments]
    actions = map(url_pattern, _ACTION.findall(target))
    response = b"%d %d" % (request.status, request.header_names)
    return crc32(b" ".join((request.method, *path, *actions, response)))
