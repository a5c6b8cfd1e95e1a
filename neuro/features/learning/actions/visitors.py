"""Tracks which pages each visitor's browser has prefetched, and which of them the visitor opened.

If a visitor opens a page that the browser has prefetched, the node gets no request for that page.
However, a browser requests a page's speculation rules when it displays the page, and not when it
only prefetches it. The request for the rules is therefore the only sign that a prefetch was used.

The prefetch is then learned as a page view. Each visitor has a *budget* of bytes, which limits only
unused downloads, so the bytes of the page and of its main image are returned to it. Unused
prefetches are never learned, so a prediction cannot confirm itself.

Several people may share an address, and one must not get predictions from another's history. The
history of a *visitor* therefore consists of the rules that were requested on its own connection. If
a connection may be shared, as behind a proxy, there is no history. The engine identifies visitors
(zig/src/proxy/prediction/browser_prefetch.zig).
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro import native
from neuro.abi import constants
from neuro.abi.constants import ACCESS, AccessFlag, Outcome
from neuro.engine.access_log_feed import RECORD_BYTES, RECORD_FLAGS_OFFSET, RECORD_HASH_OFFSET
from neuro.util.bounded_table import BoundedTable

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.learned_values import LearnedValues
    from neuro.features.learning.status.prediction import Hints
    from neuro.native import UrlTable

BUDGET_BYTES: Final = constants.PREFETCH_BUDGET_BYTES
"""How many bytes one visitor's browser may prefetch without using them: about 8 pages with their
images. The limit is a token bucket, which refills in `BUDGET_REFILL_S`.
"""
BUDGET_REFILL_S: Final = constants.PREFETCH_BUDGET_REFILL_S
PREFETCH_TTL_US: Final = 300_000_000
"""How long Chromium keeps a prefetched page."""
HISTORY_MAX: Final = 64
PREFETCHES_MAX: Final = 16
"""The number of browser prefetches that are remembered per client address, to recognize when the
visitor opens one of those pages.
"""
IMAGES_MAX: Final = 8
"""The number of preloaded but still unused images that are remembered per visitor. One page view
causes at most 2 preloads.
"""
VISITOR_BYTES: Final = 4_096
"""The browsing history of one visitor is remembered for every this many bytes that the predictor's
URL table may use. A visitor actually takes about 1 KiB.
"""

_US_PER_S: Final = 1_000_000
_SESSION_GAP_US: Final = native.SESSION_GAP_S * _US_PER_S
_RELEVANT_FLAGS: Final = re.compile(
    b"[%b]" % bytes([AccessFlag.SPECULATIVE, AccessFlag.PAGE_VIEW | AccessFlag.OPEN])
)
_SERVED: Final = (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)
_ADDRESS_SHIFT: Final = 32
"""A visitor's ID and the hash of the visitor's IP address have the same upper 32 bits. Shifting
either by this amount gives a key for the address.
"""
_RECORD: Final = ACCESS.select(
    "time_us",
    "hash",
    "client_hash",
    "body_bytes",
    "object",
    "duration_us",
    "status",
    "outcome",
    "flags",
    "serial",
)
_HASH: Final = struct.Struct("=Q")


class _Record(NamedTuple):
    """The engine's binary access log record of a page view, or of a request that belongs to browser
    prefetching: a prefetch, an image preload or a request for speculation rules.
    """

    time_us: int
    page_hash: int
    client: int
    """In a request for speculation rules, the hash of the client's address. In an image preload,
    this field holds the size of the image instead.
    """
    visitor_id: int
    size_bytes: int
    handle: int
    duration_us: int
    status: int
    outcome: int
    flags: int
    serial: int


@dataclass(slots=True)
class _Visitor:
    full_at_s: float = 0.0
    """The Unix time at which the visitor's token bucket for prefetched bytes is full again. Each
    download moves it further into the future.
    """
    viewed_us: int = 0
    history: list[int] = field(default_factory=list)
    """The hashed cache keys of the pages that the visitor has viewed, oldest first."""
    image_bytes: dict[int, int] = field(default_factory=dict)
    """The sizes of the images that the visitor's browser has preloaded for pages that were not
    opened yet, by hashed cache key, oldest first.
    """


class Visitors:
    """Tracks, from the access log, the pages that recent visitors have viewed and that their
    browsers have prefetched. It also accounts for the bytes that each visitor may still prefetch.
    """

    def __init__(
        self, urls: UrlTable, learned: LearnedValues, list_image_hashes: Callable[[int], list[int]]
    ) -> None:
        """Create an empty table of visitors and their browser prefetches.

        Args:
            list_image_hashes: Returns the hashed cache keys of the main image of the cached page
                with a given handle.
        """
        self.view_listeners: list[Callable[[bytes], object]] = []
        """Callbacks that get an access log record for every prefetched page that a browser has
        displayed. The node sees no ordinary request for such a view.
        """
        self.counts: Hints = {
            "rules": 0,
            "prefetched": 0,
            "declined": 0,
            "used": 0,
            "prefetched_bytes": 0,
            "used_bytes": 0,
            "images": 0,
            "used_images": 0,
            "image_bytes": 0,
        }
        self._list_image_hashes = list_image_hashes
        self._urls = urls
        self._learned = learned
        # The limits follow the memory of the URL table, and are set with each new entry.
        self._visitors: BoundedTable[int, _Visitor] = BoundedTable(1)
        self._prefetches: BoundedTable[int, bytearray] = BoundedTable(1)
        """For each client address, the access log records of the pages that its browsers have
        prefetched, oldest first and one per URL.
        """
        self._changed_budgets: dict[int, float] = {}
        """The visitors whose prefetch allowance the current block of access log records has
        changed, each with the time at which it is full again. The engine gets these at the end of
        the block.
        """
        self._used_records: list[bytes] = []
        """Access log records for the prefetched pages that visitors have opened in the current
        block of records. `view_listeners` get them at the end of the block.
        """

    def record_accesses(self, block: bytes) -> bytes:
        """Track browser prefetches and their use from a block of access log records.

        A browser does not request a prefetched page again when it displays it, but it does request
        the page's speculation rules.

        Returns:
            The block, in which each such request for rules is replaced by a view of the page.
        """
        result = bytearray(block)
        for match in _RELEVANT_FLAGS.finditer(block[RECORD_FLAGS_OFFSET::RECORD_BYTES]):
            start = match.start() * RECORD_BYTES
            record = _Record._make(_RECORD.unpack_from(block, start))
            if record.flags != AccessFlag.SPECULATIVE:
                self._record_ordinary_view(record)
            elif record.status == HTTPStatus.TEMPORARY_REDIRECT:
                self._record_image(record)
            elif _is_declined(record):
                self.counts["declined"] += 1
            elif record.outcome != Outcome.BYPASS:
                self._record_prefetch(record, block[start : start + RECORD_BYTES])
            elif (view := self._record_rules_request(record)) is not None:
                result[start : start + RECORD_BYTES] = view
        for visitor_id, full_at_s in self._changed_budgets.items():
            self._learned.set_prefetch_budget(visitor_id, full_at_s)
        self._changed_budgets.clear()
        self._report_used()
        return bytes(result)

    def list_history(self, visitor_id: int, now_s: float) -> list[int]:
        """Return the key hashes of the pages that a visitor has displayed, oldest first."""
        visitor = self._visitors.get(visitor_id)
        if visitor is None or _has_left(visitor, int(now_s * _US_PER_S)):
            return []
        return visitor.history.copy()

    def forget_client(self, client: int) -> None:
        """Erase the browsing histories and the prefetches of all visitors at an IP address.
        `client` is the hash of the address.
        """
        address = client >> _ADDRESS_SHIFT
        self._prefetches.pop(address, None)
        visitor_ids = [each for each in self._visitors if each >> _ADDRESS_SHIFT == address]
        for visitor_id in visitor_ids:
            del self._visitors[visitor_id]
            self._learned.set_prefetch_budget(visitor_id, 0)

    def _record_prefetch(self, record: _Record, packed: bytes) -> None:
        self.counts["prefetched"] += 1
        self.counts["prefetched_bytes"] += record.size_bytes
        self._charge(record, record.size_bytes)
        if (prefetches := self._prefetches.get(record.visitor_id >> _ADDRESS_SHIFT)) is not None:
            _pop_record(prefetches, record.page_hash)
            prefetches += packed
            del prefetches[: -PREFETCHES_MAX * RECORD_BYTES]

    def _record_ordinary_view(self, record: _Record) -> None:
        """Forget the prefetch of a page that the same address has now requested normally.

        The browser must have discarded the prefetched copy. It requests a page's speculation rules
        whenever it displays the page, and that request would otherwise count the prefetch as used.
        """
        if prefetches := self._prefetches.get(record.visitor_id >> _ADDRESS_SHIFT):
            _pop_record(prefetches, record.page_hash)

    def _record_image(self, record: _Record) -> None:
        visitor = self._open_visitor(record.visitor_id)
        if record.page_hash in visitor.image_bytes:
            return  # The browser finds the image in its cache.
        size_bytes = record.client
        self.counts["images"] += 1
        self.counts["image_bytes"] += size_bytes
        if not visitor.viewed_us:  # Its browser does not request speculation rules.
            visitor.viewed_us = record.time_us
        self._charge(record, size_bytes)
        visitor.image_bytes[record.page_hash] = size_bytes
        if len(visitor.image_bytes) > IMAGES_MAX:
            del visitor.image_bytes[next(iter(visitor.image_bytes))]

    def _open_visitor(self, visitor_id: int) -> _Visitor:
        return _get_or_create(self._visitors, visitor_id, _Visitor, self._count_max)

    @property
    def _count_max(self) -> int:
        return self._urls.bytes_max // VISITOR_BYTES

    def _charge(self, record: _Record, size_bytes: int) -> None:
        """Deduct downloaded bytes from what the visitor of an access log record may still prefetch.

        A negative number returns the bytes of a prefetch that was used.
        """
        if (visitor := self._visitors.get(record.visitor_id)) is not None:
            start_s = max(visitor.full_at_s, record.time_us / _US_PER_S)
            visitor.full_at_s = start_s + BUDGET_REFILL_S * size_bytes / BUDGET_BYTES
            self._changed_budgets[record.visitor_id] = visitor.full_at_s

    def _record_rules_request(self, record: _Record) -> bytes | None:
        """Record a browser's request for the speculation rules of a page, which shows that the
        browser has displayed the page.

        Returns:
            An access record for the page view if the browser had prefetched the page. Otherwise
            None, because the request for the page itself has already been recorded as a view.
        """
        self.counts["rules"] += 1
        visitor = self._open_visitor(record.visitor_id)
        address = record.client >> _ADDRESS_SHIFT
        prefetches = _get_or_create(self._prefetches, address, bytearray, self._count_max)
        prefetch = _pop_record(prefetches, record.page_hash)
        view = self._use_prefetch(visitor, prefetch, record) if prefetch else None
        if _has_left(visitor, record.time_us):
            visitor.history.clear()
        is_reload = visitor.history[-1:] == [record.page_hash]
        if not _is_shared_connection(record) and not is_reload:
            visitor.history.append(record.page_hash)
            del visitor.history[:-HISTORY_MAX]
        visitor.viewed_us = record.time_us
        self._drop_idle_visitors(record.time_us)
        return view

    def _use_prefetch(self, visitor: _Visitor, prefetch: _Record, rules: _Record) -> bytes | None:
        """Record that a visitor has opened a page that the browser had prefetched, and return its
        bytes to the visitor's prefetch allowance.

        Args:
            prefetch: The access log record of the prefetch.
            rules: That of the request for the page's speculation rules, which shows the view.

        Returns:
            An access log record for the page view, or None if the prefetch is so old that the
            browser has discarded it.
        """
        if rules.time_us - prefetch.time_us > PREFETCH_TTL_US:
            return None
        view = _RECORD.pack(
            *prefetch._replace(
                time_us=rules.time_us, visitor_id=rules.client, flags=AccessFlag.OPEN
            )
        )
        # A browser discards its prefetches when it leaves a page. A prefetch from before the
        # visitor's last view was thus at best used in another tab, and is not refunded.
        if prefetch.time_us < visitor.viewed_us:
            return view
        image_bytes = self._pop_image_bytes(visitor, prefetch.handle)
        if image_bytes:
            self.counts["used_images"] += 1
        # Several people may share a budget, as behind a proxy. One of them could then request a
        # page's rules, and learn from the refund that another had prefetched that page.
        if prefetch.visitor_id == rules.visitor_id and not _is_shared_connection(rules):
            self._charge(rules, -prefetch.size_bytes - image_bytes)
        self.counts["used"] += 1
        self.counts["used_bytes"] += prefetch.size_bytes
        self._used_records.append(view)
        return view

    def _pop_image_bytes(self, visitor: _Visitor, page_handle: int) -> int:
        """Mark a page's main image as used, and return its size, or 0 if it was not preloaded."""
        hashes = self._list_image_hashes(page_handle) if visitor.image_bytes else ()
        return sum(visitor.image_bytes.pop(each, 0) for each in hashes)

    def _drop_idle_visitors(self, now_us: int) -> None:
        """Forget up to two visitors who have been idle for so long that their session has ended.

        Their prefetch allowance has refilled by then, so nothing is lost.
        """
        for _ in range(2):
            if not _has_left(next(iter(self._visitors.values())), now_us):
                return
            self._visitors.popitem(last=False)

    def _report_used(self) -> None:
        used = b"".join(self._used_records)
        self._used_records.clear()
        if used:
            for listener in self.view_listeners:
                listener(used)


def _is_declined(record: _Record) -> bool:
    """Whether an access log record is of a browser prefetch that the node has declined.

    This includes a prefetch of the speculation rules themselves, which gets an empty list. Its
    record differs from that of a real request for rules in that it lacks the hash of the client's
    address.
    """
    has_client = record.client >> _ADDRESS_SHIFT == record.visitor_id >> _ADDRESS_SHIFT
    return record.status not in _SERVED or (record.outcome == Outcome.BYPASS and not has_client)


def _is_shared_connection(rules: _Record) -> bool:
    """Whether a request came over a connection that several people may use, such as that of a
    proxy.

    The engine indicates this by using the hash of the client's address as the visitor's ID.
    """
    return rules.visitor_id == rules.client


def _has_left(visitor: _Visitor, now_us: int) -> bool:
    return abs(now_us - visitor.viewed_us) > _SESSION_GAP_US


def _get_or_create[Item](
    table: BoundedTable[int, Item], key: int, create: Callable[[], Item], count_max: int
) -> Item:
    """Return the entry for `key` in an LRU table, and mark it as the most recently used.

    A missing entry is created. If the table has `count_max` entries, it replaces the oldest one.
    """
    if (item := table.get(key)) is not None:
        table.move_to_end(key)
        return item
    table.count_max = max(1, count_max)
    item = table[key] = create()
    return item


def _pop_record(records: bytearray, page_hash: int) -> _Record | None:
    """Remove the access log record of a page from a buffer of packed records, and return it, or
    None if there is none.
    """
    start = records.find(_HASH.pack(page_hash)) - RECORD_HASH_OFFSET
    if start < 0 or start % RECORD_BYTES != 0:
        return None
    record = _Record._make(_RECORD.unpack_from(records, start))
    del records[start : start + RECORD_BYTES]
    return record
