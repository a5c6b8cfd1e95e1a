"""Adapter that exposes cached objects to `neuro.learning.actions.refresh_ahead`.

It decides which objects may be refreshed in the background and estimates the transfer size. Hits
are counted in native code, off the request path.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.engine.cache.http_messages import NO_DIRECT_HIT, SOFT_PURGED, VARIANTS
from neuro.engine.cache.key import OBJECT_PREFIX, primary_of
from neuro.learning.actions.refresh_history import ObjectState
from neuro.learning.sessions.object_reader import is_page

if TYPE_CHECKING:
    from neuro.engine.storage import ObjectStore
    from neuro.learning.actions.owner_relay import OwnerRelay
    from neuro.native import Object, RequestCountTable

_NEVER: Final = NO_DIRECT_HIT | VARIANTS | SOFT_PURGED
_PARTIAL: Final = 206
_ERRORS_FROM: Final = 400
_CHANGED_START: Final = 0.25
_CHANGED_WEIGHT: Final = 0.02


class RefreshCandidates:
    """View of the cache for refresh-ahead: object state and per-object hit counters."""

    def __init__(
        self, store: ObjectStore, hit_counters: RequestCountTable, relay: OwnerRelay
    ) -> None:
        self._relay = relay
        self._slab = store.slab
        self._hit_counters = hit_counters
        self.changed_share = _CHANGED_START
        """Moving average of the fraction of revalidations that transferred the body again."""

    def record_revalidation(self, *, is_changed: bool) -> None:
        """Update the estimate of how often a revalidation finds that the object has changed."""
        self.changed_share += (is_changed - self.changed_share) * _CHANGED_WEIGHT

    def inspect(self, handle: int) -> ObjectState | None:
        """Return an object's state, or None if it is gone, replaced or must not be refreshed."""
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

    def pop_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        return self._hit_counters.take(handle)

    def get_requested_s(self, handle: int) -> float:
        """Return the Unix time of an object's last request, or 0 if it is not known."""
        return self._hit_counters.get_requested_s(handle)

    def retain(self, handle: int) -> None:
        """Let an object compete for space like a fresh one after it has expired."""
        if (pinned := self._slab.pin(handle)) is not None:
            if pinned.state == "live":
                pinned.set_retained(True)
            pinned.release()

    def track(self, handle: int) -> bool:
        """Start counting an object's hits. Return False if the counter table is full."""
        return self._hit_counters.track(handle)

    def forget(self, handle: int) -> None:
        """Stop counting an object's hits."""
        self._hit_counters.forget(handle)

    def _describe(self, pinned: Object, key: bytes) -> ObjectState | None:
        size_bytes, status = pinned.body_length, pinned.status
        if pinned.flags & _NEVER or key.startswith(OBJECT_PREFIX) or size_bytes is None:
            return None
        if status >= _ERRORS_FROM or status == _PARTIAL or self._relay.find_owner(key):
            return None
        if pinned.expires <= pinned.born:
            return None
        share = self.changed_share if pinned.etag or pinned.last_modified else 1
        return ObjectState(
            key,
            pinned.expires,
            int(size_bytes * share),
            ttl_s=pinned.expires - pinned.born,
            grace_s=pinned.stale_while_revalidate_s,
            is_page=is_page(primary_of(key)),
        )
