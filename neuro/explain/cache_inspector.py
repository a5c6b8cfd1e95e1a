"""Read-only view of the stored responses and cache fills, for dry runs of a request."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.abi_constants import Control
from neuro.engine.cache import EntryMalformed, StoredResponse, variant_key
from neuro.engine.cache.key import KEY_BYTES_MAX
from neuro.engine.http.caching.vary import best_language, is_language_match
from neuro.errors import InvalidHeaderError
from neuro.native import call_caching_rule, slice_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from neuro.engine.cache import CacheRequest
    from neuro.engine.cache.reply import Reply
    from neuro.native import Engine, Slab

LANGUAGE_VARIANTS_MAX: Final = 32
"""The number of variants that are searched for a language, oldest first."""
VARIANT_SAMPLE_HALF: Final = 16
"""This many of a URL's oldest variants, and of its newest, are read to represent all of them."""
SLICES_MAX: Final = 4_096
"""The number of slices of one response that are looked up."""
_NOT_FOUND: Final = -1
_HANDLE_MASK: Final = 2**64 - 1


class LookupResult(NamedTuple):
    """A copy of the head of a response, and the Vary marker of its URL, if there is one."""

    stored: StoredResponse
    marker: StoredResponse | None
    is_filling: bool


class CacheInspector:
    """Finds responses as zig/src/fetch/lookup.zig does."""

    def __init__(self, slab: Slab, engine: Engine) -> None:
        self._slab = slab
        self._control = engine.control

    @property
    def may_miss_purges(self) -> bool:
        """Whether this node's purge lag exceeds its limit; see `neuro.purge.lag_monitor`."""
        return self._slab.is_revalidating

    def find(self, request: CacheRequest) -> LookupResult | None:
        """Return the response that a request selects, or the Vary marker if it selects none."""
        found = self._read(request.key)
        if found is None or not found.stored.meta.is_marker:
            return found
        marker = found.stored
        selector = (marker.meta.nonce, marker.meta.vary_names, ())
        keys = call_caching_rule("acceptable_keys", selector, request.key, request.fields)
        variants = filter(None, (self._read(key) for key in keys if len(key) <= KEY_BYTES_MAX))
        selected = next(variants, None) or self._find_by_language(request, marker) or found
        return selected._replace(marker=marker)

    def sample_variants(self, marker: StoredResponse) -> list[StoredResponse]:
        """Return the oldest and the newest variants of a URL."""
        suffixes, half = marker.meta.variants, VARIANT_SAMPLE_HALF
        sample = suffixes[:half] + suffixes[half:][-half:]
        return [found.stored for found in self._read_variants(marker, sample)]

    def check_slices(self, manifest: StoredResponse, reply: Reply) -> list[bool]:
        """Return whether each slice in the body of `reply` is cached, up to `SLICES_MAX`."""
        size = manifest.meta.slice_bytes
        spans = [span for _, span in reply.parts] or [(reply.offset, reply.length or 0)]
        keys = (
            slice_key(manifest.key, manifest.meta.slice_nonce, number)
            for offset, length in spans
            if length
            for number in range(offset // size, (offset + length - 1) // size + 1)
        )
        return [key is not None and self._exists(key) for key in islice(keys, SLICES_MAX)]

    def count_fills(self, primary_key: bytes) -> int:
        """Return the number of fills in progress for a URL and its variants."""
        return max(0, self._control(Control.COUNT_FILLS, primary_key))

    def _find_by_language(
        self, request: CacheRequest, marker: StoredResponse
    ) -> LookupResult | None:
        names = marker.meta.vary_names
        if b"accept-language" not in names or best_language(request.fields) is None:
            return None
        for found in self._read_variants(marker, marker.meta.variants[:LANGUAGE_VARIANTS_MAX]):
            language = found.stored.fields.get_single(b"content-language")
            if is_language_match(names, found.stored.meta.vary_values, request.fields, language):
                return found
        return None

    def _read_variants(
        self, marker: StoredResponse, suffixes: Iterable[bytes]
    ) -> Iterator[LookupResult]:
        for suffix in suffixes:
            key = variant_key(marker.key, marker.meta.nonce, suffix)
            if key is not None and (found := self._read(key)) is not None:
                yield found

    def _exists(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return self._control(Control.FIND_FILL, key) != _NOT_FOUND
        pinned.release()
        return True

    def _read(self, key: bytes) -> LookupResult | None:
        """Return the fill or else the object with exactly this key."""
        handle = self._control(Control.FIND_FILL, key)
        fill = None if handle == _NOT_FOUND else self._slab.pin(handle & _HANDLE_MASK)
        pinned = self._slab.acquire(key) if fill is None else fill
        if pinned is None:
            return None
        try:
            stored = StoredResponse.from_object(pinned)
            stored = replace(stored, needs_revalidation=pinned.needs_revalidation)
        except (EntryMalformed, InvalidHeaderError):
            return None
        finally:
            pinned.release()
        return LookupResult(stored, None, is_filling=fill is not None)
