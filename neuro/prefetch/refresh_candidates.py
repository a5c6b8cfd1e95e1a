"""Stored objects as neuro.prefetch.predictors.refresh_ahead wants to see them.

Owns which of them may be renewed without a client, and what that would transfer. Requests for them
are counted natively (AskedTable); nothing here runs on a request's path.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.cache.key import OBJECT_PREFIX
from neuro.cache.messages import NEEDS_PYTHON, SOFT_PURGED, VARIANTS
from neuro.prefetch.predictors.refresh_ahead import Life

if TYPE_CHECKING:
    from neuro.native import AskedTable, Object
    from neuro.storage import ObjectStore

_NEVER: Final = NEEDS_PYTHON | VARIANTS | SOFT_PURGED
_PARTIAL: Final = 206
_ERRORS_FROM: Final = 400
_CHANGED_START: Final = 0.25
_CHANGED_WEIGHT: Final = 0.02


class StoredObjects:
    """The slab, and how often each object was asked for."""

    def __init__(self, store: ObjectStore, asked: AskedTable) -> None:
        self._slab = store.slab
        self._asked = asked
        self.changed_share = _CHANGED_START
        """Of the renewals with a validator, how many transferred the object again; it fades."""

    def note_renewal(self, *, is_changed: bool) -> None:
        """What came of one that had a validator."""
        self.changed_share += (is_changed - self.changed_share) * _CHANGED_WEIGHT

    def look(self, handle: int) -> Life | None:
        """The object as it is now; None: it is gone, replaced, or must not be renewed."""
        pinned = self._slab.pin(handle)
        if pinned is None:
            return None
        try:
            key = pinned.key
            current = self._slab.acquire(key, touch=False)
            if current is None:
                return None
            is_current = current.handle == handle
            current.release()
            return self._describe(pinned, key) if is_current else None
        finally:
            pinned.release()

    def take_hits(self, handle: int) -> int:
        """Requests for it since the last call."""
        return self._asked.take(handle)

    def follow(self, handle: int) -> bool:
        """Counts its requests until `forget`; False: there is no room."""
        return self._asked.follow(handle)

    def forget(self, handle: int) -> None:
        """Ends that."""
        self._asked.forget(handle)

    def _describe(self, pinned: Object, key: bytes) -> Life | None:
        size_bytes, status = pinned.body_length, pinned.status
        if pinned.flags & _NEVER or key.startswith(OBJECT_PREFIX) or size_bytes is None:
            return None
        if status >= _ERRORS_FROM or status == _PARTIAL:
            return None
        if pinned.etag or pinned.last_modified:
            size_bytes = int(size_bytes * self.changed_share)
        return Life(key, pinned.expires, size_bytes, pinned.stale_while_revalidate_s)
