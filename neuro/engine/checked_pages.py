"""Publishes a site's cutoffs and checked pages to the engine (zig/src/shared/checked_pages.zig).

Times are the results of `to_ms` for the monotonic clock of a site's watcher, which may be another
node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.abi import calls
from neuro.abi.constants import CHECKED_PAGE, CheckedPageFlag
from neuro.abi.records import CheckedCutoffs, CheckedUpdate
from neuro.engine.cache.key import primary_of

if TYPE_CHECKING:
    from neuro.abi.encoding import Encoded
    from neuro.abi.records import Publication
    from neuro.native import Engine

_IS_SWEPT: Final = 8
"""A flag that only version 0.8 reads. Without it, crawlers get an outdated copy of the page."""
HASH_BYTES: Final = 8
PAGE_RECORD: Final = CHECKED_PAGE.select(*CHECKED_PAGE.fields, as_bytes=["key_hash"])
"""The start of a key's hash, its cutoff, its checked variant, and flags."""
_EPOCH_S: Final = -1e9
"""The monotonic time of 0 ms. A cutoff that has survived a reboot precedes the clock's own zero."""


class CheckedList(NamedTuple):
    """The pages of one site that background checks keep current."""

    checked_until_ms: int = 0
    """Until then, a change of the front page or the sitemap would have been found."""
    pages_cutoff_ms: int = 0
    """Older copies of other pages are outdated, and so are those of unchecked variants."""
    files_cutoff_ms: int = 0
    """Older copies of stylesheets, scripts and media are outdated."""
    age_s_max: int = 0
    """The checks do not vouch for an older copy of one of the pages, so its own risk decides."""
    is_ttl_mostly_final: bool = False
    """The default for `is_ttl_final` of the pages."""
    is_change_applied: bool = False
    """Whether no page from before the site's last change can be served any more."""
    pages: bytes = b""
    """The results of `encode_page`, in any order."""
    reserved: bool = False
    """Unused. Nodes send the members by position."""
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
) -> bytes:
    """Encode a page of a `CheckedList`.

    Args:
        key_hash: The first `HASH_BYTES` of the cluster-wide hash of its primary key.
        cutoff_ms: Its copies from before this time are outdated.
        variant: The `hash_variant` of the variant that is checked, or None before the first check.
            The site's cutoff applies only to the other variants.
        is_ttl_final: Whether it is never served after its TTL, or None if that is not known.
        is_stable: Otherwise it changes by itself, and the checks do not extend its TTL.
    """
    flags = {
        CheckedPageFlag.IS_TTL_KNOWN: is_ttl_final is not None,
        CheckedPageFlag.IS_TTL_FINAL: is_ttl_final,
        CheckedPageFlag.IS_STABLE: is_stable,
        CheckedPageFlag.IS_VARIANT_KNOWN: variant is not None,
    }
    bits = _IS_SWEPT | sum(flag for flag, is_set in flags.items() if is_set)
    return PAGE_RECORD.pack(key_hash, cutoff_ms, variant or 0, bits)


class CheckedPages:
    """One engine's lists."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def set_list(
        self, site_id: int, checked: CheckedList, now_ms: int, site_wide_ms: int = 0
    ) -> None:
        """Replace the list of a site.

        Args:
            now_ms: The present time of its watcher.
            site_wide_ms: Older copies of all pages are outdated, so they need no removed file.
        """
        cutoffs = CheckedCutoffs(
            checked_until_ms=checked.checked_until_ms,
            pages_cutoff_ms=checked.pages_cutoff_ms,
            files_cutoff_ms=checked.files_cutoff_ms,
            age_s_max=checked.age_s_max,
            is_ttl_mostly_final=checked.is_ttl_mostly_final,
            is_change_applied=checked.is_change_applied,
        )
        update = CheckedUpdate(now_ms, cutoffs, site_wide_ms, checked.pages)
        try:
            calls.set_checked_pages(self._engine, site_id, update)
        except TypeError:  # A peer has sent a time that is out of range.
            self.remove_list(site_id)

    def remove_list(self, site_id: int) -> None:
        """Remove the list and the cutoffs of a site."""
        calls.set_checked_pages(self._engine, site_id, None)

    def set_publication(self, site_id: int, publication: Encoded[Publication] | None) -> None:
        """Replace or remove what a site has published in its sitemap and its robots.txt."""
        calls.set_publication(self._engine, site_id, publication)

    def find_listed(self, site_id: int, targets: list[bytes]) -> tuple[bool, ...]:
        """Return for each request target whether it is a page in a site's sitemap."""
        return calls.find_listed(self._engine, site_id, targets) or (False,) * len(targets)

    def is_outdated(self, key: bytes) -> bool:
        """Whether the response at a primary or variant key predates its cutoff."""
        return bool(calls.is_outdated(self._engine, key))

    def count_served(self) -> int:
        """Return the number of expired responses that the lists have allowed."""
        return calls.count_checked_views(self._engine) or 0

    def sum_saved_us(self) -> int:
        """Return the time that the fetches of those responses had taken."""
        return calls.sum_checked_fetch_us(self._engine) or 0
