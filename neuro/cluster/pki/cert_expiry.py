"""Certificate expiry in the status document, and daily log warnings about it."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.pki.cert_renewal import is_expiring_soon

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from datetime import datetime

    from neuro.telemetry.schemas.status import Expiry

_WARN_INTERVAL_S: Final = 86_400.0
_CHECK_INTERVAL_S: Final = 600.0
"""Seconds between checks. A one-day certificate is "expiring soon" for only a few hours."""
_S_PER_DAY: Final = 86_400
_log = logging.getLogger("neuro.server")


def describe_expiry(begin: datetime, end: datetime, now: datetime) -> Expiry:
    """Return a certificate's expiry time, days left and warning flag for the status document."""
    return {
        "expires_at": end.isoformat().replace("+00:00", "Z"),
        "days_left": round((end - now).total_seconds() / _S_PER_DAY, 2),
        "expiring_soon": is_expiring_soon(begin, end, now),
    }


class ExpiryWarner:
    """Logs a warning once a day for each certificate that has expired or is about to."""

    def __init__(self) -> None:
        self._next_s = 0.0
        self._warned_s: dict[tuple[str, str], float] = {}

    def check(self, describe: Callable[[], Iterable[Expiry]]) -> None:
        """Log the expiry warnings that are due, checking at most every 10 minutes.

        Args:
            describe: Returns rows from `describe_expiry`, each with a `file` or `from` key.
        """
        now_s = time.monotonic()
        if now_s < self._next_s:
            return
        self._next_s = now_s + _CHECK_INTERVAL_S
        before = self._warned_s
        self._warned_s = {}
        for row in describe():
            if not row["expiring_soon"]:
                continue
            source = str(row.get("file") or row.get("from"))
            which = (source, row["expires_at"])
            warned_s = before.get(which)
            if warned_s is None or now_s - warned_s >= _WARN_INTERVAL_S:
                _log.warning("certificate expiring or expired", extra=dict(row))
                warned_s = now_s
            self._warned_s[which] = warned_s
