"""Publishes a site's cutoffs and checked pages to the engine (zig/src/shared/checked_pages.zig).

Times are the results of `to_ms` for the monotonic clock of a site's watcher, which may be another
node.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.engine.abi_constants import Control, encode
from neuro.engine.cache.key import primary_of

if TYPE_CHECKING:
    from neuro.native import Engine

HASH_BYTES: Final = 8
PAGE_RECORD: Final = struct.Struct(f"<{HASH_BYTES}sQII")
"""The start of a key's hash, its cutoff, its checked variant, and flags."""
_EPOCH_S: Final = -1e9
"""The monotonic time of 0 ms. A cutoff that has survived a reboot precedes the clock's own zero."""


class Decision(IntEnum):
    """How the engine responds with a copy that is expired or outdated."""

    SERVE = 0
    """It serves the copy at once, and revalidates it in the background."""
    WAIT = 1
    WAIT_IF_FEW = 2
    """The client waits, unless two others already wait for outdated pages of the site."""
    BUDGET = 3
    """The staleness budget decides."""


class CheckedList(NamedTuple):
    """The pages of one site that background checks keep current."""

    checked_until_ms: int = 0
    """Until then, a change of the front page or the sitemap would have been found."""
    pages_cutoff_ms: int = 0
    """Older copies of other pages are outdated, and so are those of unchecked variants."""
    files_cutoff_ms: int = 0
    """Older copies of stylesheets, scripts and media are outdated."""
    age_s_max: int = 0
    """An older copy of one of the pages counts as unchecked, so the staleness budget decides."""
    is_ttl_mostly_final: bool = False
    """The default for `is_ttl_final` of the pages."""
    serves_crawlers: bool = False
    """Whether crawlers get the other pages of the site at any age."""
    pages: bytes = b""
    """The results of `encode_page`, in any order."""
    is_partial: bool = False
    """Whether the sitemap has more pages than the list can hold."""
    rules_digest: int = 0
    """Identifies the site's rules that the list has applied. The engine does not get it."""


def to_ms(time_s: float) -> int:
    """Convert a monotonic time. Minus infinity, which stands for never, becomes 0."""
    return int(1_000 * max(0.0, time_s - _EPOCH_S))


def hash_variant(key: bytes) -> int:
    """Return a checksum of a variant key that is the same on all nodes, or 0 for a primary key."""
    if key == primary_of(key):
        return 0
    _prefix, _nonce, rest = key.split(b":", 2)
    return crc32(rest)


def encode_page(
    key_hash: bytes,
    *,
    cutoff_ms: int,
    variant: int | None,
    is_ttl_final: bool | None,
    is_stable: bool,
    is_swept: bool,
    is_queued: bool,
) -> bytes:
    """Encode a page of a `CheckedList`.

    Args:
        key_hash: The first `HASH_BYTES` of the cluster-wide hash of its primary key.
        cutoff_ms: Its copies from before this time are outdated.
        variant: The `hash_variant` of the variant that is checked, or None before the first check.
            The site's cutoff applies only to the other variants.
        is_ttl_final: Whether it is never served after its TTL, or None if that is not known.
        is_stable: Otherwise it changes by itself, and a TTL that the origin has set applies.
        is_swept: Whether sweeps check it. Otherwise crawlers get it even if it is outdated.
        is_queued: Whether a check will replace its outdated copies.
    """
    flags = (
        is_ttl_final is not None,
        is_ttl_final,
        is_stable,
        is_swept,
        is_queued,
        variant is not None,
    )
    bits = sum(1 << position for position, flag in enumerate(flags) if flag)
    return PAGE_RECORD.pack(key_hash, cutoff_ms, variant or 0, bits)


class CheckedPages:
    """One engine's lists."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def set_list(self, site_id: int, checked: CheckedList, now_ms: int) -> None:
        """Replace the list of a site. `now_ms` is the present time of its watcher."""
        message = encode((now_ms, *checked[:-1]))
        self._engine.control(Control.SET_CHECKED_PAGES, message, number=site_id)

    def remove_list(self, site_id: int) -> None:
        """Remove the list and the cutoffs of a site."""
        self._engine.control(Control.SET_CHECKED_PAGES, number=site_id)

    def is_outdated(self, key: bytes) -> bool:
        """Whether the response at a primary or variant key predates its cutoff."""
        return self._engine.control(Control.IS_OUTDATED, key) == 1

    def decide(self, key: bytes, at_s: float) -> Decision:
        """Return the decision for a person who requests an expired response at a Unix time."""
        result = self._engine.control(Control.DECIDE_ON_EXPIRED, key, number=int(at_s))
        return Decision.WAIT if result < 0 else Decision(result)

    def count_served(self) -> int:
        """Return the number of expired responses that the lists have allowed."""
        return max(0, self._engine.control(Control.COUNT_CHECKED_VIEWS))

    def sum_saved_us(self) -> int:
        """Return the time that the fetches of those responses had taken."""
        return max(0, self._engine.control(Control.SUM_CHECKED_FETCH_US))
