"""Detects that a static site has been rebuilt, from a new `ETag` or `Last-Modified` of its front
page or sitemap. This module does no I/O and has no clock.
"""

from __future__ import annotations

from typing import Final

REBUILDS_MAX: Final = 2
"""The most consecutive fetches of a URL at which a new `ETag` or `Last-Modified` is taken to mean
that the site was rebuilt. If the values keep changing, the origin probably derives them from the
current time.
"""


class ValidatorHistory:
    """Tracks the `ETag` and `Last-Modified` of one URL over periodic fetches, to detect that a
    static site has been rebuilt.
    """

    def __init__(self) -> None:
        self._last: int | None = None
        self._change_count = 0

    def record(self, validators: int) -> bool:
        """Record a hash of a response's `ETag` and `Last-Modified`, and return whether it shows
        that the site has been rebuilt.

        A new hash normally does. If the hash changes at more than `REBUILDS_MAX` fetches in a row,
        the further changes are ignored, because the origin may just be sending the current time.
        The end of such a series returns True once, because it may have been a long rebuild.
        """
        previous, self._last = self._last, validators
        if previous is not None and previous != validators:
            self._change_count += 1
            return self._change_count <= REBUILDS_MAX
        has_ended_series = self._change_count > REBUILDS_MAX
        self._change_count = 0
        return has_ended_series
