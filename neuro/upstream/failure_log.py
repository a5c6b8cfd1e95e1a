"""Why an origin gave no answer, in the node's log.

Owns: a bound on these lines. An origin that is down fails thousands of requests a second, and the
first few say all; what is left out is counted.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.clock import Clock
    from neuro.errors import UpstreamError

_log = logging.getLogger("neuro.edge")

LINES_MAX: Final = 5
"""In each window, for each kind of failure: enough to see whether they are alike."""
WINDOW_MS: Final = 60_000


class FailureLog:
    """The failures of one site's origins."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._counts: dict[str, int] = {}  # in this window, by code
        self._ends_ms = 0

    def note(self, error: UpstreamError) -> None:
        """One more request that got no answer."""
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
