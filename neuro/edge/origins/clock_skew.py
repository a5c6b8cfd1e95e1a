"""Detection of clock skew between this node and an origin or peer.

Skew is logged once. Age calculations do not depend on it (`neuro.engine.http.caching`).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from neuro.engine.http.caching import CLOCKS_APART_S, parse_age_s, single_date_s

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers

_log = logging.getLogger("neuro.edge")

SKEWED_SAMPLES_MIN: Final = 4
"""Consecutive skewed messages needed for a warning. One old Date may come from a file or a cache.
"""


class ClockSkewMonitor:
    """Tracker of the clock offset of one origin or peer. `remote` names it in the log."""

    def __init__(self, remote: str) -> None:
        self._remote = remote
        self._skewed_samples = 0
        self.behind_s = 0
        """Seconds by which the remote clock is behind this node's, as of its last message."""

    def record_response(self, headers: Headers, now_s: int) -> None:
        """Measure the remote clock's offset from the Date and Age headers of a new response."""
        date_s = single_date_s(headers, b"date", now_s)
        if date_s is not None:
            self.record(now_s - date_s - parse_age_s(headers))

    def record(self, behind_s: int) -> None:
        """Record that the remote clock is `behind_s` seconds behind (negative: ahead)."""
        self.behind_s = behind_s
        if abs(behind_s) > CLOCKS_APART_S:
            self._skewed_samples += 1
        elif self._skewed_samples < SKEWED_SAMPLES_MIN:
            self._skewed_samples = 0
        if self._skewed_samples == SKEWED_SAMPLES_MIN:  # Warn only once.
            self._skewed_samples += 1
            _log.warning(
                "clock skew detected",
                extra={
                    "remote": self._remote,
                    "skew_s": abs(behind_s),
                    "remote_clock": "behind" if behind_s > 0 else "ahead",
                    "fix": "synchronize the clocks of both hosts with NTP",
                },
            )
