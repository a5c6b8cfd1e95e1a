"""What a look at the slab has found.

Owns the pin that keeps the body while somebody answers from it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.storage.async_slab_io import is_resident

if TYPE_CHECKING:
    from neuro.cache import StoredResponse
    from neuro.native import Object


class LookupResult:
    """A stored response and the pin that keeps its body. `release` as often as `hold` plus one."""

    __slots__ = ("_holders", "_pin", "handle", "mark", "marker", "pinned", "stored")

    def __init__(
        self,
        stored: StoredResponse,
        handle: int,
        pinned: Object | None,
        marker: StoredResponse | None,
        mark: int,
    ) -> None:
        self.mark = mark  # the newest purge that had struck when it was found
        self.stored = stored
        self.handle = handle
        self.pinned = pinned  # None: a fill in progress, or a marker
        self.marker = marker
        self._holders = 1
        self._pin = pinned

    @property
    def is_filling(self) -> bool:
        """Whether this is a fill. Without a pin, its handle is valid only in this iteration."""
        return self.pinned is None and self.handle != 0

    @property
    def is_in_doubt(self) -> bool:
        """Whether its body has to come from the disk and be checked before it is served."""
        return self.pinned is not None and not is_resident(self.pinned, 0, 0)

    def mark_filling(self) -> None:
        """Keep the pin but hide the object, because a fill must not be updated or copied."""
        self.pinned = None

    def hold(self) -> LookupResult:
        """One more holder."""
        self._holders += 1
        return self

    def end_grace(self) -> None:
        """From now on whoever finds it stale asks the origin, and waits."""
        stored, pinned = self.stored, self.pinned
        if pinned is not None and pinned.expires == stored.expires_s:  # nobody has renewed it
            pinned.refresh(pinned.born, pinned.expires, 0, pinned.stale_if_error_s)

    def mark_revalidated(self) -> None:
        """Exempt the response from the rest of the current round of forced revalidation."""
        if self.stored.needs_revalidation and self.pinned is not None:
            self.pinned.mark_revalidated()

    def release(self) -> None:
        """One holder less; the last one drops the pin."""
        self._holders -= 1
        if self._holders == 0 and self._pin is not None:
            self._pin.release()
