"""Rate-limited logging of failed origin requests.

An origin that is down can fail thousands of requests per second. Only the first few failures are
logged, and the rest are counted.
"""

from __future__ import annotations

import logging
from collections import Counter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.errors import UpstreamError
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

LINES_MAX: Final = 5
"""Maximum log lines per error code and window: enough to see whether the failures are alike."""
WINDOW_MS: Final = 60_000


class FailureLog:
    """Rate-limited log of the failed origin requests of one site."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # Both are by error code, for the current window.
        self._logged: Counter[str] = Counter()
        self._failed: Counter[str] = Counter()
        self._ends_ms = 0

    def record(self, error: UpstreamError, repeats: int = 1) -> None:
        """Log one line for `repeats` equal failures, or only count them if over the limit."""
        now_ms = self._clock.monotonic_ms()
        if now_ms >= self._ends_ms:
            for code, count in (self._failed - self._logged).items():
                _log.warning(
                    "origin failures not logged", extra={"code": code, "suppressed": count}
                )
            self._logged.clear()
            self._failed.clear()
            self._ends_ms = now_ms + WINDOW_MS
        self._failed[error.code] += repeats
        if self._logged[error.code] < LINES_MAX:
            self._logged[error.code] += 1
            _log.warning("origin request failed", extra={"reason": str(error), "code": error.code})
