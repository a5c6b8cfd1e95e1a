"""The event loop of the tests that run an edge in their own process."""

from __future__ import annotations

import warnings

import uvloop


class ClosableLoop(uvloop.Loop):
    """A uvloop loop that warns about open servers and transports only after it has closed them.

    In tests, warnings are errors. If uvloop's warning raises, it leaves the socket open and then
    waits for it forever.
    """

    def close(self) -> None:
        with warnings.catch_warnings(record=True, action="always") as caught:
            super().close()
        for warning in caught:
            warnings.warn(warning.message, stacklevel=1)
