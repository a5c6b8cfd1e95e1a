"""Certificates that end: what the status document says of it, and who is told.

Owns the words and how often they are said. Never reads a file, and renews nothing.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.pki.cert_renewal import is_ending

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from datetime import datetime

_TELL_EVERY_S: Final = 86_400.0
_LOOK_EVERY_S: Final = 600.0
"""Of a certificate for a day, only the last hours are its end."""
_S_PER_DAY: Final = 86_400
_log = logging.getLogger("neuro.server")


def describe_life(begin: datetime, end: datetime, now: datetime) -> dict[str, Any]:
    """How long a certificate lasts, for the status document."""
    return {
        "expires_at": end.isoformat().replace("+00:00", "Z"),
        "days_left": round((end - now).total_seconds() / _S_PER_DAY, 2),
        "expiring_soon": is_ending(begin, end, now),
    }


class EndWarning:
    """Names in the log, once a day, each certificate that is about to expire, or has."""

    def __init__(self) -> None:
        self._next_s = 0.0
        self._told_s: dict[tuple[str, str], float] = {}

    def give(self, describe: Callable[[], Iterable[Mapping[str, Any]]]) -> None:
        """If it is time.

        Args:
            describe: Gives rows with what `describe_life` says, and `file` or `from`.
        """
        now_s = time.monotonic()
        if now_s < self._next_s:
            return
        self._next_s = now_s + _LOOK_EVERY_S
        before, self._told_s = self._told_s, {}
        for row in describe():
            if not row["expiring_soon"]:
                continue
            which = row.get("file") or row["from"], row["expires_at"]
            told_s = before.get(which)
            if told_s is None or now_s - told_s >= _TELL_EVERY_S:
                _log.warning("certificate expiring or expired", extra=dict(row))
                told_s = now_s
            self._told_s[which] = told_s
