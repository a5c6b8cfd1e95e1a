"""Rate-limited logging of failed origin requests.

An origin that is down can fail thousands of requests per second. Only the first few failures are
logged, and the rest are counted.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.clock import Clock
    from neuro.errors import UpstreamError

_log = logging.getLogger("neuro.edge")

LINES_MAX: Final = 5
"""Maximum log lines per error code and window: enough to see whether the failures are alike."""
WINDOW_MS: Final = 60_000


class FailureLog:
    """Rate-limited log of the failed origin requests of one site."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._counts: dict[str, int] = {}  # By error code, in the current window.
        self._ends_ms = 0

    def record(self, error: UpstreamError) -> None:
        """Log a failed origin request, or only count it if its error code is over the limit."""
        now_ms = self._clock.monotonic_ms()
        if now_ms >= self._ends_ms:
            for code, count in self._counts.items():
                if count > LINES_MAX:
                    _log.warning(
                        "origin failures not logged",
                        extra={"code": code, "suppressed": count - LINES_MAX},
                    )
            self._counts.clear()
            self._ends_ms = now_ms + WINDOW_MS
        count = self._counts[error.code] = self._counts.get(error.code, 0) + 1
        if count <= LINES_MAX:
            _log.warning("origin request failed", extra={"reason": str(error), "code": error.code})
