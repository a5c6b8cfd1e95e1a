"""The model of one node's engine: its slab, and its fetches from peers and from the origin.

It follows zig/src/fetch as far as the background checks can notice. Each page has one variant.
Checks send no validators.
"""

from __future__ import annotations

import asyncio
import struct
from dataclasses import dataclass
from functools import cache
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from neuro.engine.access_log_feed import RECORD
from neuro.engine.background_fetches import FetchOutcome, FetchResult
from neuro.engine.cache import EntryMeta, Outcome
from neuro.engine.checked_pages import CheckedList, Decision
from neuro.engine.fetch_report import FetchReport, Finding
from neuro.telemetry.access_records import OPEN_FLAG
from neuro.util.key_parts import split_key
from tests.features.freshness.engine_model import Copy, Waiters, decide, is_outdated
from tests.features.freshness.sim.origin import FILES, Response
from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers
    from tests.features.freshness.sim.node import Node

PEER_S: Final = 0.002
"""The round trip between two nodes of a region."""
_US_PER_S: Final = 1_000_000
_WITHDRAWALS: Final = (200, 302, 404)


@cache
def _encode_meta() -> bytes:
    return EntryMeta().to_bytes()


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

    def read(self) -> bytes:
        return self.response.body

    def load(self, *_: int, may_wait: bool) -> None:
        pass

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
            _encode_meta(),
            len(response.body),
        )
        self.objects[key] = self._by_handle[stored.handle] = stored
        return stored

    def pin(self, handle: int) -> Stored | None:
        return self._by_handle.get(handle)

    def acquire(self, key: bytes, *, touch: bool) -> Stored | None:
        return self.objects.get(key)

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
    return lines


class Engine:
    """A node's requests, with the interfaces of `BackgroundFetcher` and `CheckedPages`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._world = node.world
        self._slab = node.slab
        self._fetches: dict[bytes, asyncio.Future[Any]] = {}
        self._purged_fetches: set[bytes] = set()
        self._checked = CheckedList()
        self._waiters = Waiters()

    def set_list(self, _site_id: int, checked: CheckedList, _now_ms: int) -> None:
        self._checked = checked  # All nodes have the same clock.

    def remove_list(self, _site_id: int = 0) -> None:
        self._checked = CheckedList()

    def purge(self, key: bytes) -> None:
        self._slab.delete(key)
        if key in self._fetches:
            self._purged_fetches.add(key)

    # --------------------------------------------------------------- clients

    async def view(self, key: bytes, client: int, *, is_crawler: bool = False) -> Response:
        """Respond to an anonymous client, and pass on the access record."""
        stored = self._slab.objects.get(key)
        outcome = Outcome.HIT
        if stored is not None and self._find_fresh(key) is stored:
            response = stored.response
        elif stored is not None and self._allow_expired(stored, is_crawler=is_crawler):
            response = stored.response
            outcome = Outcome.STALE
        else:
            response = await self._fetch_once(key)
            self._waiters.end(key)
        if (current := self._slab.objects.get(key)) is not None:
            flags = 0 if is_crawler else OPEN_FLAG
            self._node.record_access(
                RECORD.pack(0, b"", client, 0, current.handle, 0, 0, outcome, flags, 0)
            )
        return response

    def _allow_expired(self, stored: Stored, *, is_crawler: bool) -> bool:
        """Return whether an expired or outdated response is served, and revalidate it if so."""
        if stored.status != 200:
            return False
        now_s = self._world.loop.time()
        copy = self._describe_copy(stored)._replace(is_for_crawler=is_crawler)
        decision = decide(self._checked, copy, now_s)
        stale_until_s = stored.expires + self._world.scenario.stale_while_revalidate_s
        if self._world.wall_s() < stale_until_s and not self._is_outdated(stored):
            decision = Decision.SERVE
        if decision == Decision.WAIT_IF_FEW:
            return not self._waiters.try_begin(stored.key, now_s)
        # The worst case of a staleness budget serves every expired response.
        has_budget = self._world.scenario.has_staleness_budget and self._node.is_running
        is_served = decision == Decision.SERVE or (decision == Decision.BUDGET and has_budget)
        if is_served:
            self._node.spawn(self._fetch_once(stored.key))
        return is_served

    def _describe_copy(self, stored: Stored) -> Copy:
        fetched_s = stored.born - self._world.epoch_s + START_S
        return Copy(stored.key, fetched_s, is_document=stored.response.content_type == "text/html")

    def _is_outdated(self, stored: Stored) -> bool:
        return is_outdated(self._checked, self._describe_copy(stored), self._world.loop.time())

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
        owner = self._node.find_site_owner(key)
        if owner is not None and self._world.can_reach(self._node.number, owner):
            from_peer = await self._fetch_from_peer(key, self._world.nodes[owner].engine)
            if from_peer is not None:
                return from_peer
        previous = self._slab.objects.get(key)
        etag = b"" if previous is None else previous.etag
        if previous is not None and self._is_outdated(previous) and _find_path(key) not in FILES:
            etag = b""
        started_s = self._world.loop.time()
        response = await self._world.origin.request(
            _find_path(key), self._node.number, is_check=False, etag=etag
        )
        if previous is not None and (response.status == 0 or response.status >= 500):
            return previous.response  # The recipes have `stale_if_error`.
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
        now_s = self._world.loop.time()
        report = FetchReport(
            finding=finding,
            ended_us=int(now_s * _US_PER_S),
            weight=1,
            has_waited=False,
            first_byte_us=int((now_s - started_s) * _US_PER_S),
            handle=0 if stored is None else stored.handle,
            is_from_peer=False,
            is_background=is_check,
            is_check=is_check,
            is_covered=True,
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
        numbers, texts = report[:-4], report[-4:]
        payload = struct.pack(f"<{len(numbers)}Q", *numbers)
        payload += b"".join(len(text).to_bytes(4, "little") + text for text in texts)
        self._node.notify("staleness", key, payload)

    # --------------------------------------------------- background requests

    def may_download(self, _url: bytes) -> bool:
        return True

    def peek_checked(self, key: bytes, _headers: Headers, *, is_listed: bool) -> Any:
        stored = self._slab.objects.get(key)
        return SimpleNamespace(handle=0 if stored is None else stored.handle)

    async def download(self, url: bytes, headers: Headers) -> FetchResult:
        started_s = self._world.loop.time()
        response = await self._world.origin.request(
            _find_path(url),
            self._node.number,
            is_check=True,
            etag=headers.get(b"if-none-match") or b"",
        )
        outcome = FetchOutcome.DOWNLOADED if response.status else FetchOutcome.FAILED
        result = self._describe(response, started_s)
        return result._replace(outcome=outcome, body=response.body)

    async def check(
        self, key: bytes, _headers: Headers, *, is_listed: bool, is_confirming: bool = False
    ) -> FetchResult:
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
            _find_path(key),
            self._node.number,
            is_check=True,
        )
        result = self._describe(response, started_s)
        stored = None
        if response.status == 200 and not response.is_private:
            if previous is not None or not self._slab.is_full:
                stored = self._store(key, response, previous, started_s)
        elif response.status in _WITHDRAWALS or (response.status == 403 and is_confirming):
            self._slab.delete(key)
            location = b"/" if response.status == 302 else b""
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


def _find_path(key: bytes) -> str:
    return split_key(key).target.decode()
