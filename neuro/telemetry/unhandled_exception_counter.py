"""Counter of unhandled exceptions, implemented as a logging handler.

Every unhandled exception in a request, task or callback is logged, so this also covers new kinds of
work. Only the exception's type is kept, because its message may contain a URL.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.telemetry.schemas.status import Failures
    from neuro.util.clock import Clock


class UnhandledErrorCounter(logging.Handler, Service):
    """Logging handler that counts the process's logged exceptions and remembers the latest."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(logging.ERROR)
        self._clock = clock
        self.count = 0
        self._last = ("", 0)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Be the first root handler, because the queue handler clears `exc_info`."""
        logging.getLogger().handlers.insert(0, self)
        yield
        logging.getLogger().removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        """Count a log record if it has an exception attached."""
        if record.exc_info and (kind := record.exc_info[0]) is not None:
            self._last = (kind.__name__, self._clock.monotonic_ms())
            self.count += 1

    def describe(self) -> Failures | None:
        """Return the exception count and the latest one's type and age; None if there was none."""
        if not self.count:
            return None
        kind, at_ms = self._last
        ago_s = (self._clock.monotonic_ms() - at_ms) / 1_000
        return {"count": self.count, "last": kind, "last_ago_s": ago_s}
