"""Work of the node that ended in an exception which nobody foresaw.

Owns the count and the last of them. It listens to the log, where each ends up: a loop, a fetch in
the background, a request, a callback of the event loop. So no new kind of work can fail unseen.
Never the exception's text, which may hold a URL: the log has that.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from neuro.clock import Clock


class Failures(logging.Handler):
    """Those of this process between `start` and `stop`."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(logging.ERROR)
        self._clock = clock
        self.count = 0
        self._last = ("", 0)

    def start(self) -> None:
        """Listens, before the handler that writes: that one takes the exception out."""
        logging.getLogger().handlers.insert(0, self)

    def stop(self) -> None:
        """Idempotent."""
        logging.getLogger().removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        """Counts a line that has an exception."""
        if record.exc_info and (kind := record.exc_info[0]) is not None:
            self._last = (kind.__name__, self._clock.monotonic_ms())
            self.count += 1

    def describe(self) -> dict[str, Any] | None:
        """How many, and the last one; None: there was none."""
        if not self.count:
            return None
        kind, at_ms = self._last
        ago_s = (self._clock.monotonic_ms() - at_ms) / 1_000
        return {"count": self.count, "last": kind, "last_ago_s": ago_s}
