"""What can be answered from: objects in the slab, and fills that are on their way into it.

Owns: finding the response stored for a request (markers of Vary resolved), writing what a StorePlan
or a Freshen says, the list of fills that others may join. Never: whether to store or to reuse.
"""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cache import EntryMalformed, StoredResponse, Write, variant_key, variant_keys_for
from neuro.cache.cache_group_index import CacheGroupIndex
from neuro.cache.http_messages import PREFETCHED, SOFT_PURGED, TAGGED
from neuro.cache.key import primary_of
from neuro.cache.recent_purges import RecentPurges
from neuro.cache.variants import needs_wider_selection, selecting_names
from neuro.errors import InvalidHeaderError, SlabError, SlabFull
from neuro.http.caching.conditional_requests import stored_etag
from neuro.http.caching.invalidation import origin_of
from neuro.http.caching.vary import best_language, is_language_match, is_match
from neuro.proxy.lookup_result import LookupResult
from neuro.storage import ObjectHead
from neuro.storage.async_slab_io import EARLY_BYTES
from neuro.storage.object_head import SECONDS_MAX as TIME_NEVER

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from neuro.cache import CacheRequest, Freshen, MarkerPlan, SharedCachePolicy, StorePlan
    from neuro.cache.cache_group_index import CacheGroup
    from neuro.cache.entry_meta import EntryMeta
    from neuro.cache.purge_rule import Purge
    from neuro.http.headers import Headers
    from neuro.native import Fill, Object
    from neuro.proxy.active_fills import ActiveFills
    from neuro.proxy.cache_decision_log import DecisionLog
    from neuro.proxy.cache_fill import FillRun
    from neuro.proxy.url_origin_stats import OriginCosts
    from neuro.storage import ObjectStore

_log = logging.getLogger("neuro.edge")


PURGES_OF_LATE_MAX: Final = 32
"""For whoever asks why something is gone; one has up to a megabyte."""

LANGUAGE_LOOKS_MAX: Final = 32
"""Variants that are read in search of a language, for each request: the common ones came first."""

VARIANT_SAMPLE_HALF: Final = 16
"""This many of a URL's oldest variants, and of its newest, are read to represent all of them."""


class CacheStorage:
    """The slab as the life of a request sees it."""

    def __init__(
        self, store: ObjectStore, fills: ActiveFills, decisions: DecisionLog, costs: OriginCosts
    ) -> None:
        self._store = store
        self._fills = fills
        self.transfers = store.transfers
        self.decisions = decisions
        self.costs = costs
        self._runs: dict[bytes, list[FillRun]] = {}
        self._groups = CacheGroupIndex()
        self.purges = RecentPurges()
        self.purges_of_late: deque[Purge] = deque(maxlen=PURGES_OF_LATE_MAX)
        self.on_purge: Callable[[Purge], None] = lambda _: None
        self.refused_rules: bytes | None = None  # the digest of those that were taken back
        self.fill_count = 0  # fills in progress, joinable or not

    @property
    def may_miss_purges(self) -> bool:
        """Whether this node's purge lag exceeds its limit; see `neuro.purge.lag_monitor`."""
        return self._store.slab.is_revalidating

    def find(
        self,
        request: CacheRequest,
        *,
        joins_fills: bool = True,
        is_for_peer: bool = False,
        selects_language: bool = False,
    ) -> LookupResult | None:
        """The response to plan with; the caller releases it.

        A fill that the request may join goes before a stored object: it is newer. The marker alone
        is given where the URL is known and this variant is not.
        """
        for run in self._runs.get(request.key, ()) if joins_fills else ():
            meta = run.stored.meta
            if run.is_shared and is_match(meta.vary_names, meta.vary_values, request.fields):
                return LookupResult(run.stored, run.handle, None, run.marker, self.purges.mark)
        # The engine does not notify Python of its fills' progress, which a peer's request needs.
        acquire = self._acquire_newest if joins_fills and not is_for_peer else self.acquire
        found = acquire(request.key, None)
        if found is None or not found.stored.meta.is_marker:
            return found
        found.release()
        marker = found.stored
        for key in variant_keys_for(request, marker):
            if (variant := acquire(key, marker)) is not None:
                return variant
        variant = self._find_by_language(request, marker) if selects_language else None
        return variant if variant is not None else LookupResult(marker, 0, None, marker, found.mark)

    def choose_marker(
        self, found: LookupResult | None, response: Headers, now_s: int, policy: SharedCachePolicy
    ) -> StoredResponse | None:
        """Return the Vary marker to store a new response under, or None to start a new one.

        A marker is replaced once it selects by a header that no fresh variant depends on.
        """
        marker = None if found is None else found.marker
        if marker is None:
            return None
        names = selecting_names(marker.key, response, policy)
        if not names or set(names).issuperset(marker.meta.vary_names):
            return marker
        variants = self.sample_variants(marker)
        is_needed = needs_wider_selection(marker.key, response, variants, now_s, policy)
        return marker if is_needed else None

    def find_current_marker(self, key: bytes) -> tuple[StoredResponse | None, int]:
        """Return the Vary marker at a primary key, and the nonce of a fill in progress or 0.

        Variants that are fetched at the same time need both, or each would replace the others.
        """
        nonce = next((run.stored.meta.nonce for run in self._runs.get(key, ())), 0)
        if (found := self.acquire(key, None)) is None:
            return None, nonce
        found.release()
        return found.stored if found.stored.meta.is_marker else None, nonce

    def has_etag(self, key: bytes, etag: bytes) -> bool:
        """Whether the response stored at a primary key, or one of its variants, has this ETag."""
        found = self.acquire(key, None)
        if found is None:
            return False
        found.release()
        stored = found.stored
        responses = self.sample_variants(stored) if stored.meta.is_marker else [stored]
        return any(stored_etag(response.fields) == etag for response in responses)

    def sample_variants(self, marker: StoredResponse) -> list[StoredResponse]:
        """Return the oldest and the newest stored variants of a URL."""
        suffixes, half = marker.meta.variants, VARIANT_SAMPLE_HALF
        variants = []
        for suffix in suffixes[:half] + suffixes[half:][-half:]:
            key = variant_key(marker.key, marker.meta.nonce, suffix)
            if key is not None and (found := self.acquire(key, marker)) is not None:
                variants.append(found.stored)
                found.release()
        return variants

    async def check(self, found: LookupResult) -> None:
        """Ends the doubt about what was found, and releases it: it is looked for anew."""
        try:
            if found.pinned is not None:
                await self.transfers.verify(found.pinned)
        finally:
            found.release()

    def delete(self, keys: Iterable[bytes]) -> None:
        """Drops keys; fills in progress for them are not joined any more, nor published."""
        for key in keys:
            self._fills.invalidate(key)  # First, because the engine may be about to publish it.
            self._store.delete(key)
            for run in self._runs.pop(key, ()):
                run.invalidate()

    def take_members(self, groups: Iterable[CacheGroup]) -> list[bytes]:
        """The keys in these cache groups, which the caller drops."""
        return list(self._groups.pop_keys(groups))

    def record_groups(self, primary_key: bytes, names: Iterable[bytes]) -> None:
        """A response at this key, stored or on its way, is in these groups of its origin."""
        origin = origin_of(primary_key)
        self._groups.add(primary_key, ((origin, name) for name in names))

    def record_purge(self, purge: Purge) -> None:
        """A purge comes into force: nothing that was asked for before it is stored or joined."""
        self.purges.add(purge.selectors)
        self.purges_of_late.append(purge)
        self.on_purge(purge)
        for stored in self._list_fills():
            if purge.matches(primary_of(stored.key), stored.meta.tags):
                self._fills.invalidate(primary_of(stored.key))
        for key, runs in list(self._runs.items()):
            for run in [run for run in runs if purge.matches(key, run.stored.meta.tags)]:
                run.invalidate()
                self.remove_run(key, run)

    async def make_durable(self) -> None:
        """Waits until deletes so far are on the disk. A disk that refuses is logged: the origin has
        acted already, so there is nobody to tell."""
        try:
            await self._store.make_durable()
        except OSError as error:
            _log.error("cannot write an invalidation to disk", extra={"reason": str(error)})

    # --------------------------------------------------------------- fills

    async def begin(self, plan: StorePlan) -> Fill:
        """Room for a response whose body is on its way; its run gives its part back (`charge`).

        Raises:
            SlabFull, ObjectTooLarge: there is none.
            InvalidHeaderError: a field may not go to the wire.
        """
        size = plan.body_length or 0
        if size > EARLY_BYTES and self.transfers.is_behind:
            raise SlabFull("disk writes are falling behind cache fills")
        self.charge(0, size)
        self.fill_count += 1
        try:
            return await self._begin(plan, plan.body_length, plan.last_modified_s)
        except BaseException:
            self.charge(size, 0)
            self.end()
            raise

    def charge(self, before: int, size: int) -> None:
        """A fill takes `size` bytes now: more as it grows, or none when it has ended.

        Raises:
            SlabFull: it may not have as many.
        """
        if not self._fills.try_charge(before, size):
            raise SlabFull("cache fills in progress already use their maximum share of the cache")

    def end(self) -> None:
        """A fill that `begin` gave is over."""
        self.fill_count -= 1

    def add_run(self, primary_key: bytes, run: FillRun, mark: int) -> None:
        """Notes a fill; requests for its key join it if it is shared, and no purge since `mark`
        means it."""
        meta = run.stored.meta
        if self._is_purged(mark, primary_key, meta):
            run.invalidate()
        else:
            self._runs.setdefault(primary_key, []).append(run)
        if meta.groups:
            self.record_groups(primary_key, meta.groups)

    def run_count(self, primary_key: bytes) -> int:
        """Fills in progress that requests for this key may join."""
        listed = (primary_of(stored.key) == primary_key for stored in self._list_fills())
        return len(self._runs.get(primary_key, ())) or sum(listed)

    def remove_run(self, primary_key: bytes, run: FillRun, *, is_stored: bool = True) -> None:
        """Ends that. Idempotent."""
        if not is_stored:
            self.decisions.record(primary_key, "NOT-STORED", "incomplete")
        runs = self._runs.get(primary_key)
        if runs is not None and run in runs:
            runs.remove(run)
            if not runs:
                del self._runs[primary_key]

    async def begin_marker(self, marker: MarkerPlan | None) -> Fill | None:
        """A Vary marker, ready for `end_marker`; without room the variant is simply not found."""
        if marker is None:
            return None
        try:
            head = ObjectHead(
                status=200,
                headers=(),
                born=marker.born_s,
                expires=TIME_NEVER,
                flags=marker.flags,
                meta=marker.meta.to_bytes(),
            )
            fill = await self._store.begin_async(marker.key, head, len(marker.body))
            await self.transfers.write(fill, marker.body)
        except (SlabError, EntryMalformed) as error:
            _log.warning("cannot store a Vary marker", extra={"reason": str(error)})
            return None
        return fill

    def end_marker(self, marker: Fill | None, *, is_stored: bool) -> None:
        """In the same step as its variant is stored, or given up."""
        if marker is not None and is_stored:
            marker.publish().release()
        elif marker is not None:
            marker.abort()

    async def store_manifest(self, plan: StorePlan, primary_key: bytes, mark: int) -> bool:
        """Stores a response that has no body of its own; False: there is no room, or a purge since
        `mark` means it."""
        marker, is_stored = await self.begin_marker(plan.marker), False
        try:
            fill = await self._begin(plan, plan.body_length, plan.last_modified_s)
            if self._is_purged(mark, primary_key, plan.meta):
                fill.abort()
            else:
                self.delete(plan.delete)
                fill.publish().release()
                is_stored = True
        except SlabError as error:
            _log.warning("cannot store a slice manifest", extra={"reason": str(error)})
        finally:
            self.end_marker(marker, is_stored=is_stored)
        return is_stored

    def pin(self, key: bytes) -> Object | None:
        """What is stored at a key, as it stands; the caller releases it."""
        return self._store.slab.acquire(key)

    async def freshen(self, found: LookupResult | None, plan: Freshen, primary_key: bytes) -> None:
        """Writes what a validation has confirmed, unless a purge came in between."""
        stored = plan.stored
        if found is None or found.pinned is None:
            return
        # Confirmed, but perhaps for a time before a purge: the answer is right, and this once only.
        if self.purges.is_purged(found.mark, primary_key, stored.meta.tags):
            return
        if plan.write is Write.TIMES:
            found.pinned.refresh(
                max(0, stored.born_s),
                stored.expires_s,
                stored.stale_while_revalidate_s,
                stored.stale_if_error_s,
            )
            if stored.flags & PREFETCHED:
                found.pinned.set_prefetched()
        elif plan.write is Write.FIELDS:
            if stored.key != found.stored.key:
                self.delete((found.stored.key,))  # whom it does not fit shall not get it meanwhile
            marker = await self.begin_marker(plan.marker)
            await self.rewrite(found, stored)
            self.end_marker(marker, is_stored=True)

    async def rewrite(self, found: LookupResult, stored: StoredResponse) -> None:
        """Stores a body again under new field lines. Without room the old object stays."""
        source = found.pinned
        if source is None or source.body_length is None:
            return
        try:
            fill = await self._begin(stored, source.body_length, source.last_modified)
        except SlabError as error:
            _log.warning("cannot store updated headers", extra={"reason": str(error)})
            return
        try:
            await self.transfers.copy(source, 0, source.body_length, fill)
            if not self.purges.is_purged(found.mark, primary_of(stored.key), stored.meta.tags):
                fill.publish().release()
        except SlabError as error:
            _log.warning("cannot store a body with updated headers", extra={"reason": str(error)})
        finally:
            fill.abort()

    # ------------------------------------------------------------- helpers

    def _is_purged(self, mark: int, primary_key: bytes, meta: EntryMeta) -> bool:
        is_refused = meta.rules_digest == self.refused_rules
        return is_refused or self.purges.is_purged(mark, primary_key, meta.tags)

    def _find_by_language(
        self, request: CacheRequest, marker: StoredResponse
    ) -> LookupResult | None:
        """The variant in the language that the request likes best."""
        meta = marker.meta
        if b"accept-language" not in meta.vary_names or best_language(request.fields) is None:
            return None
        for suffix in meta.variants[:LANGUAGE_LOOKS_MAX]:
            key = variant_key(marker.key, meta.nonce, suffix)
            found = None if key is None else self.acquire(key, marker)
            if found is None:
                continue
            stored = found.stored
            language = stored.fields.get_single(b"content-language")
            values = stored.meta.vary_values
            if is_language_match(meta.vary_names, values, request.fields, language):
                return found
            found.release()
        return None

    def acquire(self, key: bytes, marker: StoredResponse | None) -> LookupResult | None:
        """The response stored at this very key; the caller releases it."""
        return self._read(self._store.slab.acquire(key), marker)

    def _acquire_newest(self, key: bytes, marker: StoredResponse | None) -> LookupResult | None:
        """Like `acquire`, but prefer a fill that the engine is writing."""
        handle = self._fills.find(key)
        found = None if handle is None else self._read(self._store.slab.pin(handle), marker)
        if found is None:
            return self.acquire(key, marker)
        found.mark_filling()
        return found

    def _list_fills(self) -> Iterator[StoredResponse]:
        for handle in self._fills:
            if (found := self.acquire_handle(handle)) is not None:
                found.release()
                yield found.stored

    def acquire_handle(self, handle: int) -> LookupResult | None:
        """Return the response with this handle, even if it is purged. The caller releases it."""
        return self._read(self._store.slab.pin(handle), None)

    def _read(self, pinned: Object | None, marker: StoredResponse | None) -> LookupResult | None:
        if pinned is None:
            return None
        try:
            stored = StoredResponse.from_object(pinned)
        except (EntryMalformed, InvalidHeaderError) as error:
            key = pinned.key
            pinned.release()
            self._store.delete(key)
            _log.warning("unreadable object removed from the cache", extra={"reason": str(error)})
            return None
        if pinned.needs_revalidation:
            stored = replace(stored, needs_revalidation=True)
        own_marker = stored if stored.meta.is_marker else None
        return LookupResult(
            stored, pinned.handle, pinned, marker or own_marker, self.purges.settled_mark
        )

    async def _begin(
        self, stored: StoredResponse | StorePlan, body_length: int | None, last_modified_s: int
    ) -> Fill:
        head = ObjectHead(
            status=stored.status,
            headers=stored.fields,
            born=max(0, stored.born_s),
            expires=stored.expires_s,
            stale_while_revalidate_s=stored.stale_while_revalidate_s,
            stale_if_error_s=stored.stale_if_error_s,
            last_modified=last_modified_s,
            flags=(stored.flags & ~SOFT_PURGED) | (TAGGED if stored.meta.tags else 0),
            meta=stored.meta.to_bytes(),
        )
        return await self._store.begin_async(stored.key, head, body_length)
