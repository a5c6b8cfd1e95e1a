"""Recognizes the rebuild of a static site by the validators of a file. No I/O and no clock."""

from __future__ import annotations

from typing import Final

REBUILDS_MAX: Final = 2
"""The most probes in a row at which new validators count as a rebuild of the site. If they keep
changing, the origin probably derives them from the present time.
"""


class ValidatorHistory:
    """The `ETag` and `Last-Modified` that the probes have got for one URL."""

    def __init__(self) -> None:
        self._last: int | None = None
        self._change_count = 0

    def record(self, validators: int) -> bool:
        """Record a hash of the validators, and return whether it shows a rebuild.

        If the validators change at more than `REBUILDS_MAX` probes in a row, the later changes do
        not count. The end of such a series counts once, because it may have been a long rebuild.
        """
        previous, self._last = self._last, validators
        if previous is not None and previous != validators:
            self._change_count += 1
            return self._change_count <= REBUILDS_MAX
        has_ended_series = self._change_count > REBUILDS_MAX
        self._change_count = 0
        return has_ended_series
