"""Another machine's clock beside this one's, as its messages tell.

Owns when a difference is believed, and the one warning about it. Never corrects anything: ages do
not depend on it (neuro.http.caching.freshness).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from neuro.http.caching.freshness import CLOCKS_APART_S, parse_age_s, single_date_s

if TYPE_CHECKING:
    from neuro.http.headers import Fields

_log = logging.getLogger("neuro.edge")

WITNESSES_MIN: Final = 4
"""Messages in a row: a single old Date is that of a file, or of a cache on the way."""


class ClockWatch:
    """Of one origin or node, which `whose` names for people."""

    def __init__(self, whose: str) -> None:
        self._whose = whose
        self._witnesses = 0
        self.behind_s = 0
        """Seconds to add to its times to have this node's, as of its last message."""

    def note_response(self, fields: Fields, now_s: int) -> None:
        """A response that was just received, whose Date is as old as its Age says."""
        date_s = single_date_s(fields, b"date", now_s)
        if date_s is not None:
            self.note(now_s - date_s - parse_age_s(fields))

    def note(self, behind_s: int) -> None:
        """It is so far behind, below 0 ahead."""
        self.behind_s = behind_s
        if abs(behind_s) > CLOCKS_APART_S:
            self._witnesses += 1
        elif self._witnesses < WITNESSES_MIN:
            self._witnesses = 0
        if self._witnesses == WITNESSES_MIN:  # told once
            self._witnesses += 1
            _log.warning(
                "clock skew detected",
                extra={
                    "remote": self._whose,
                    "skew_s": abs(behind_s),
                    "remote_clock": "behind" if behind_s > 0 else "ahead",
                    "fix": "synchronize the clocks of both hosts with NTP",
                },
            )
