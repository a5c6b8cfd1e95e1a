"""Read-only view of the stored responses and cache fills, for dry runs of a request."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls
from neuro.abi.records import Span
from neuro.engine.cache import EntryMalformed, StoredResponse, variant_key
from neuro.errors import InvalidHeaderError
from neuro.native import slice_key

if TYPE_CHECKING:
    from neuro.engine.cache.reply import Reply
    from neuro.engine.dry_run import Lookup
    from neuro.features.explain.status import EvictionState
    from neuro.native import Engine, Object, Slab

VARIANT_SAMPLE_HALF: Final = 16
"""This many of a URL's oldest variants, and of its newest, are read to represent all of them."""
SLICES_MAX: Final = 4_096
"""The number of slices of one response that are looked up."""


class LookupResult(NamedTuple):
    """A copy of the head of a response, and the Vary marker of its URL, if there is one."""

    stored: StoredResponse
    marker: StoredResponse | None
    is_filling: bool


class CacheInspector:
    """Reader of the objects that a dry run has found, and of their variants and slices."""

    def __init__(self, slab: Slab, engine: Engine) -> None:
        self._slab = slab
        self._engine = engine

    def read_lookup(self, lookup: Lookup) -> LookupResult | None:
        """Return the response that the engine has selected, or else the URL's Vary marker."""
        found, marker = (
            None if handle is None else _copy_head(self._slab.pin(handle))
            for handle in (lookup.handle, lookup.marker_handle)
        )
        return found if marker is None else (found or marker)._replace(marker=marker.stored)

    def read_key(self, key: bytes) -> LookupResult | None:
        """Return the object with exactly this key."""
        return _copy_head(self._slab.acquire(key, touch=False))

    def describe_eviction(self, key: bytes) -> EvictionState | None:
        """Return the eviction policy's view of the object with exactly this key."""
        if (found := self._slab.acquire(key, touch=False)) is None:
            return None
        try:
            usage = found.usage()
        finally:
            found.release()
        return {
            "access_count": usage["access_count"],
            "fetch_time_ms": float(f"{usage['fetch_time_us'] / 1_000:.2g}") or None,
            "lease": usage["lease"],
            "is_released": usage["is_released"],
        }

    def sample_variants(self, marker: StoredResponse) -> list[StoredResponse]:
        """Return the oldest and the newest variants of a URL."""
        suffixes, half = marker.meta.variants, VARIANT_SAMPLE_HALF
        sample = suffixes[:half] + suffixes[half:][-half:]
        keys = (variant_key(marker.key, marker.meta.nonce, suffix) for suffix in sample)
        return [found.stored for key in keys if key and (found := self.read_key(key))]

    def check_slices(self, manifest: StoredResponse, reply: Reply) -> list[bool]:
        """Return whether each slice in the body of `reply` is cached, up to `SLICES_MAX`."""
        size = manifest.meta.slice_bytes
        spans = [span for _, span in reply.parts] or [Span(reply.offset, reply.length or 0)]
        keys = (
            slice_key(manifest.key, manifest.meta.slice_nonce, number)
            for offset, length in spans
            if length
            for number in range(offset // size, (offset + length - 1) // size + 1)
        )
        return [key is not None and self._exists(key) for key in islice(keys, SLICES_MAX)]

    def count_fills(self, primary_key: bytes) -> int:
        """Return the number of fills in progress for a URL and its variants."""
        return calls.count_fills(self._engine, primary_key) or 0

    def _exists(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return bool(calls.has_fill(self._engine, key))
        pinned.release()
        return True


def _copy_head(pinned: Object | None) -> LookupResult | None:
    """Copy the head of an object, and release it."""
    if pinned is None:
        return None
    try:
        return LookupResult(StoredResponse.from_object(pinned), None, pinned.state == "filling")
    except EntryMalformed, InvalidHeaderError:
        return None
    finally:
        pinned.release()
