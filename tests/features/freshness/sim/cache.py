"""The model of one node's engine: its slab, and its fetches from peers and from the origin.

It follows zig/src/fetch as far as the background checks can notice. A page can have a variant
for each language. Checks send no validators.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from neuro.abi import topics
from neuro.abi.constants import AccessFlag, Outcome
from neuro.abi.records import FetchOutcome, FetchReport, Finding
from neuro.engine.access_log_feed import RECORD
from neuro.engine.background_fetches import FetchResult
from neuro.engine.cache import EntryMeta
from neuro.engine.cache.http_messages import VARIANTS
from neuro.engine.cache.key import primary_of, variant_key
from neuro.engine.checked_pages import CheckedList, hash_variant
from neuro.util.key_parts import split_key
from tests.features.freshness.engine_model import CheckedDecision, Copy, decide, is_outdated
from tests.features.freshness.sim.origin import FILES, TRANSLATION, Response, Url
from tests.features.freshness.sim.scenario import DAY_S
from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers
    from tests.features.freshness.sim.node import Node

PEER_S: Final = 0.002
"""The round trip between two nodes of a region."""
_US_PER_S: Final = 1_000_000
_WITHDRAWALS: Final = (200, 302, 404)
_LANGUAGE: Final = b"accept-language"
_NONCE: Final = 1
_SUFFIXES: Final = {"": b"-", TRANSLATION: b"%d:%b" % (len(TRANSLATION), TRANSLATION.encode())}
"""The part of a variant key that stands for each language."""
_KEYS_MAX: Final = 1 << 15


@lru_cache(_KEYS_MAX)
def _make_variant_key(primary: bytes, language: str) -> bytes:
    key = variant_key(primary, _NONCE, _SUFFIXES[language])
    assert key is not None
    return key


@lru_cache(_KEYS_MAX)
def _parse_key(key: bytes) -> Url:
    """Return the request whose response is stored at a primary or variant key."""
    primary = primary_of(key)
    _, _, authority, target = split_key(primary)
    language = TRANSLATION if key == _make_variant_key(primary, TRANSLATION) else ""
    return Url(target.decode(), authority.decode(), language)


def _list_keys(primary: bytes) -> list[bytes]:
    return [primary, *(_make_variant_key(primary, language) for language in _SUFFIXES)]


@cache
def _encode_meta(language: str | None) -> bytes:
    """Return the metadata of a response. `language` is None if it does not vary."""
    if language is None:
        return EntryMeta().to_bytes()
    return EntryMeta(vary_names=(_LANGUAGE,), vary_values=(language.encode() or None,)).to_bytes()


@cache
def _encode_marker() -> bytes:
    variants = tuple(_SUFFIXES.values())
    return EntryMeta(is_marker=True, nonce=_NONCE, variants=variants).to_bytes()


@dataclass(slots=True)
class Stored:
    """A cached response, with the interface of a pinned object."""

    key: bytes
    handle: int
    response: Response
    born: int
    expires: int
    status: int
    headers: bytes
    etag: bytes
    meta: bytes
    body_length: int
    state: str = "live"
    flags: int = 0
    last_modified: int = 0
    stale_if_error_s: int = 0
    is_in_memory: bool = True

    def read(self) -> bytes:
        return self.response.body

    def load(self, *_: int, may_wait: bool = True) -> None:
        if not (self.is_in_memory or may_wait):
            raise BlockingIOError
        self.is_in_memory = True

    def release(self) -> None:
        pass


class Slab:
    """The cached responses of a node. They survive its restart."""

    def __init__(self) -> None:
        self.objects: dict[bytes, Stored] = {}
        self.is_full = False
        """Whether only clients can add an object."""
        self.is_frozen = False
        """Whether nothing can be stored."""
        self._by_handle: dict[int, Stored] = {}
        self._handles = count(1)

    def store(self, key: bytes, response: Response, born: int, expires: int) -> Stored:
        self.delete(key)
        stored = Stored(
            key,
            next(self._handles),
            response,
            born,
            expires,
            response.status,
            _write_headers(response),
            response.etag,
            _encode_meta(None if key == primary_of(key) else _parse_key(key).language),
            len(response.body),
            last_modified=response.last_modified,
        )
        self.objects[key] = self._by_handle[stored.handle] = stored
        return stored

    def pin(self, handle: int) -> Stored | None:
        return self._by_handle.get(handle)

    def acquire(self, key: bytes, *, touch: bool) -> Stored | None:
        """Return the object at a key. For a URL with variants, that is the marker that lists them."""
        stored = next(filter(None, map(self.objects.get, _list_keys(key))), None)
        if stored is None or stored.key == key:
            return stored
        return replace(stored, key=key, flags=VARIANTS, meta=_encode_marker())

    def delete(self, key: bytes) -> None:
        if (stored := self.objects.pop(key, None)) is not None:
            del self._by_handle[stored.handle]

    def stats(self) -> dict[str, int]:
        return {"disk_frozen": self.is_frozen}

    def eviction(self) -> dict[str, int]:
        count = len(self.objects)
        return {"has_been_full": self.is_full, "object_count": count, "html_count": count}


def _write_headers(response: Response) -> bytes:
    lines = b"Content-Type: %b\r\n" % response.content_type.encode()
    if response.etag:
        lines += b"ETag: %b\r\n" % response.etag
    if response.is_private:
        lines += b"Cache-Control: private\r\n"
    if response.location:
        lines += b"Location: %b\r\n" % response.location.encode()
    return lines


class Engine:
    """A node's requests, with the interfaces of `BackgroundFetcher` and `CheckedPages`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._world = node.world
        self._slab = node.slab
        self._fetches: dict[bytes, asyncio.Future[Any]] = {}
        self._purged_fetches: set[bytes] = set()
        self._lists = defaultdict[int, CheckedList](CheckedList)

    def set_list(
        self, site_id: int, checked: CheckedList, _now_ms: int, _site_wide_ms: int
    ) -> None:
        self._lists[site_id] = checked  # All nodes have the same clock.

    def remove_list(self, site_id: int) -> None:
        self._lists.pop(site_id, None)

    def set_publication(self, _site_id: int, _publication: object) -> None:
        """Do nothing: all simulated pages are published."""

    def restart(self) -> None:
        self._lists.clear()

    def purge(self, primary: bytes) -> None:
        for key in _list_keys(primary):
            self._slab.delete(key)
            if key in self._fetches:
                self._purged_fetches.add(key)

    def find_copy(self, url: Url) -> Stored | None:
        return self._slab.objects.get(self._make_key(url))

    def _make_key(self, url: Url) -> bytes:
        has_variants = self._world.origin.has_variants(url)
        return _make_variant_key(url.key, url.language) if has_variants else url.key

    def _select_variant(self, primary: bytes, headers: Headers) -> bytes:
        language = (headers.get(_LANGUAGE) or b"").decode()
        return self._make_key(_parse_key(primary)._replace(language=language))

    def _find_site_id(self, key: bytes) -> int:
        return self._node.find_site_id(_parse_key(key).host)

    # --------------------------------------------------------------- clients

    async def view(self, url: Url, client: int, *, is_crawler: bool = False) -> Response:
        """Respond to an anonymous client, and pass on the access record."""
        self._world.checkers.origin.record_client(url, client)
        key = self._make_key(url)
        stored = self._slab.objects.get(key)
        outcome = Outcome.HIT
        if stored is not None and self._find_fresh(key) is stored:
            response = stored.response
        elif stored is not None and self._allow_expired(stored):
            response = stored.response
            outcome = Outcome.STALE
        else:
            response = await self._fetch_once(key)
        if (current := self._slab.objects.get(key)) is not None:
            flags = 0 if is_crawler else AccessFlag.OPEN
            self._node.record_access(
                RECORD.pack(0, b"", client, 0, current.handle, 0, 0, outcome, flags, 0)
            )
        return response

    def _allow_expired(self, stored: Stored) -> bool:
        """Return whether an expired response is served, and revalidate it if so."""
        if stored.status != 200:
            return False
        now_s = self._world.loop.time()
        copy = self._describe_copy(stored)
        site_id = self._find_site_id(stored.key)
        decision = decide(self._lists[site_id], copy, now_s)
        if decision == CheckedDecision.SERVE and self._slab.is_frozen:
            decision = CheckedDecision.BUDGET
        has_stale_period = self._world.scenario.cache_control == "stale-while-revalidate"
        is_in_stale_period = has_stale_period and self._world.wall_s() < stored.expires + DAY_S
        if is_in_stale_period and not self._is_outdated(stored):
            decision = CheckedDecision.SERVE
        # The worst case of a recipe's budget serves every response whose TTL a rule has supplied.
        has_budget = self._world.scenario.has_staleness_budget and self._node.is_running
        has_budget = has_budget and not copy.has_origin_ttl
        is_served = decision == CheckedDecision.SERVE or (
            decision == CheckedDecision.BUDGET and has_budget
        )
        if is_served:
            self._node.spawn(self._fetch_once(stored.key))
        return is_served

    def _describe_copy(self, stored: Stored) -> Copy:
        return Copy(
            primary_of(stored.key),
            fetched_s=stored.born - self._world.epoch_s + START_S,
            has_origin_ttl=bool(self._world.scenario.cache_control),
            is_document=stored.response.content_type == "text/html",
            variant=hash_variant(stored.key),
        )

    def _is_outdated(self, stored: Stored) -> bool:
        checked = self._lists[self._find_site_id(stored.key)]
        return is_outdated(checked, self._describe_copy(stored), self._world.loop.time())

    async def _fetch_once(self, key: bytes) -> Response:
        """Fetch an object for a client, unless a fetch in progress stores it."""
        while (fetch := self._fetches.get(key)) is not None:
            await asyncio.shield(fetch)
            if (stored := self._find_fresh(key)) is not None:
                return stored.response
        self._fetches[key] = self._world.loop.create_future()
        try:
            return await self._fetch_for_client(key)
        finally:
            self._end_fetch(key)

    def _end_fetch(self, key: bytes) -> None:
        self._fetches.pop(key).set_result(None)
        self._purged_fetches.discard(key)

    def _find_fresh(self, key: bytes) -> Stored | None:
        stored = self._slab.objects.get(key)
        if stored is None or self._world.wall_s() >= stored.expires or self._is_outdated(stored):
            return None
        return stored

    async def _fetch_for_client(self, key: bytes) -> Response:
        owner = self._node.find_site_owner(primary_of(key))
        if owner is not None and self._world.can_reach(self._node.number, owner):
            from_peer = await self._fetch_from_peer(key, self._world.nodes[owner].engine)
            if from_peer is not None:
                return from_peer
        previous = self._slab.objects.get(key)
        url = _parse_key(key)
        validators = None if previous is None else previous.response.validators
        if previous is not None and self._is_outdated(previous) and url.path not in FILES:
            validators = None
        started_s = self._world.loop.time()
        response = await self._world.origin.request(
            url, self._node.number, is_check=False, validators=validators
        )
        if previous is not None and (response.status == 0 or response.status >= 500):
            # The recipes have `stale_if_error`.
            is_unreachable = response.status in (0, 502, 504)
            may_serve = is_unreachable or not self._is_outdated(previous)
            return previous.response if may_serve else response
        is_cacheable = response.status in (200, 302, 304) and not response.is_private
        if not is_cacheable:
            self._slab.delete(key)
        stored = self._store(key, response, previous, started_s) if is_cacheable else None
        self._report(key, response, previous, stored, started_s, is_check=False)
        return previous.response if previous is not None and response.status == 304 else response

    async def _fetch_from_peer(self, key: bytes, owner: Engine) -> Response | None:
        """Return the owner's response, or None if that is outdated for this node."""
        started_s = self._world.loop.time()
        await asyncio.sleep(PEER_S)
        fresh = owner._find_fresh(key)
        response = await owner._fetch_once(key) if fresh is None else fresh.response
        original = owner._slab.objects.get(key)
        if original is not None and self._is_outdated(original):
            return None
        self._slab.delete(key)
        if key in self._purged_fetches or self._slab.is_frozen:
            return response
        if original is not None:
            self._slab.store(key, original.response, original.born, original.expires)
        elif response.status == 200 and not response.is_private:
            self._store(key, response, None, started_s)
        return response

    def _store(
        self, key: bytes, response: Response, previous: Stored | None, started_s: float
    ) -> Stored | None:
        if key in self._purged_fetches or self._slab.is_frozen:
            return None
        if previous is not None and response.status == 304:
            response = previous.response
        born_s = int(started_s - START_S + self._world.epoch_s)
        return self._slab.store(key, response, born_s, born_s + self._world.scenario.ttl_s)

    def _report(
        self,
        key: bytes,
        response: Response,
        previous: Stored | None,
        stored: Stored | None,
        started_s: float,
        *,
        is_check: bool,
    ) -> None:
        """Send the notification `staleness`."""
        if previous is None and stored is None:
            return
        finding = Finding.UNKNOWN
        if previous is not None and stored is not None:
            is_same = stored.response.body == previous.response.body
            finding = Finding.UNCHANGED if is_same else Finding.CHANGED
        elif previous is not None and (response.is_private or response.status in (302, 404)):
            finding = Finding.CHANGED
        old = previous.response if previous is not None else Response(0, content_type="")
        is_compared = finding == Finding.CHANGED and old.content_type == "text/html"
        is_compared = is_compared and previous is not None and previous.is_in_memory
        now_s = self._world.loop.time()
        report = FetchReport(
            finding=finding,
            ended_us=int(now_s * _US_PER_S),
            weight=1,
            first_byte_us=int((now_s - started_s) * _US_PER_S),
            handle=0 if stored is None else stored.handle,
            is_from_peer=False,
            is_background=is_check,
            is_check=is_check,
            is_purged=False,
            previous_handle=0 if previous is None else previous.handle,
            born_s=0 if previous is None else previous.born,
            expires_s=0 if previous is None else previous.expires,
            size_bytes=len(old.body),
            key=b"" if previous is None else key,
            content_type=old.content_type.encode(),
            header_lines=b"",
            body=old.body if is_compared else b"",
        )
        self._node.notify(topics.STALENESS, primary_of(key), report)

    # --------------------------------------------------- background requests

    def may_download(self, _url: bytes) -> bool:
        return True

    def peek_checked(self, key: bytes, headers: Headers, *, is_listed: bool) -> Any:
        stored = self._slab.objects.get(self._select_variant(key, headers))
        return SimpleNamespace(handle=0 if stored is None else stored.handle)

    async def download(self, url: bytes, headers: Headers) -> FetchResult:
        started_s, etag = self._world.loop.time(), headers.get(b"if-none-match")
        response = await self._world.origin.request(
            _parse_key(self._select_variant(url, headers)),
            self._node.number,
            is_check=True,
            validators=(etag, 0) if etag else None,
        )
        outcome = FetchOutcome.DOWNLOADED if response.status else FetchOutcome.FAILED
        result = self._describe(response, started_s)
        return result._replace(outcome=outcome, body=response.body)

    async def check(
        self, key: bytes, headers: Headers, *, is_listed: bool, is_confirming: bool = False
    ) -> FetchResult:
        key = self._select_variant(key, headers)
        if key in self._fetches:
            return FetchResult()
        self._fetches[key] = self._world.loop.create_future()
        try:
            return await self._check(key, is_confirming=is_confirming)
        finally:
            self._end_fetch(key)

    async def _check(self, key: bytes, *, is_confirming: bool) -> FetchResult:
        previous = self._slab.objects.get(key)
        started_s = self._world.loop.time()
        response = await self._world.origin.request(
            _parse_key(key), self._node.number, is_check=True
        )
        result = self._describe(response, started_s)
        stored = None
        if response.status == 200 and not response.is_private:
            if previous is not None and not response.body and not is_confirming:
                return result._replace(is_empty=True)
            if previous is not None or not self._slab.is_full:
                stored = self._store(key, response, previous, started_s)
        elif response.status in _WITHDRAWALS or (response.status == 403 and is_confirming):
            self._slab.delete(key)
            location = response.location.encode()
            result = result._replace(is_withdrawn=True, location=location, reason="private")
        self._report(key, response, previous, stored, started_s, is_check=True)
        if stored is None:
            return result
        return result._replace(outcome=FetchOutcome.STORED, handle=stored.handle)

    def _describe(self, response: Response, started_s: float) -> FetchResult:
        return FetchResult(
            FetchOutcome.FAILED,
            response.status,
            response.retry_after_s,
            int((self._world.loop.time() - started_s) * _US_PER_S),
            body_bytes=len(response.body),
            header_lines=_write_headers(response),
        )
