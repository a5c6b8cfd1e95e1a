"""A model of zig/src/shared/checked_pages.zig, for simulations that have no engine.

test_checked_pages.py compares it with the engine.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi.records import ExpiryDecision
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.engine.checked_pages import PAGE_RECORD, to_ms

if TYPE_CHECKING:
    from neuro.engine.checked_pages import CheckedList

WAITING_MAX: Final = 2
WAIT_S_MAX: Final = 10.0
_TTL_KNOWN, _TTL_FINAL, _STABLE, _SWEPT, _QUEUED, _VARIANT_KNOWN = (1 << each for each in range(6))


class Copy(NamedTuple):
    """A cached response, and the client that requests it."""

    key: bytes
    fetched_s: float
    """On the watcher's clock. The engine has the start of that second."""
    has_origin_ttl: bool = False
    is_for_crawler: bool = False
    is_document: bool = True
    variant: int = 0


class _Page(NamedTuple):
    cutoff_ms: int
    variant: int
    flags: int

    def checks_variant(self, copy: Copy) -> bool:
        return not self.flags & _VARIANT_KNOWN or self.variant == copy.variant


def _find_page(checked: CheckedList, key: bytes) -> _Page | None:
    if (offset := checked.pages.find(hash_key(key)[:8])) < 0:
        return None
    return _Page(*PAGE_RECORD.unpack_from(checked.pages, offset)[1:])


def is_outdated(checked: CheckedList, copy: Copy, now_s: float) -> bool:
    """Whether a copy predates its cutoff. `now_s` is the time of the watcher."""
    cutoff_ms = checked.pages_cutoff_ms if copy.is_document else checked.files_cutoff_ms
    if copy.is_document and (page := _find_page(checked, copy.key)) is not None:
        cutoff_ms = page.cutoff_ms if page.checks_variant(copy) else max(cutoff_ms, page.cutoff_ms)
    return copy.fetched_s + 1 <= now_s and to_ms(copy.fetched_s) < cutoff_ms


def decide(checked: CheckedList, copy: Copy, now_s: float) -> ExpiryDecision:
    """Return the engine's decision about a copy that is expired or outdated."""
    unchecked = ExpiryDecision.WAIT if is_outdated(checked, copy, now_s) else ExpiryDecision.BUDGET
    if not copy.is_document:
        return unchecked
    is_watched = to_ms(now_s) <= checked.checked_until_ms
    if (page := _find_page(checked, copy.key)) is None:
        may_serve = checked.serves_crawlers and is_watched and not copy.has_origin_ttl
        return ExpiryDecision.SERVE if may_serve and copy.is_for_crawler else unchecked
    flags = page.flags
    if flags & _TTL_FINAL if flags & _TTL_KNOWN else checked.is_ttl_mostly_final:
        return ExpiryDecision.WAIT
    is_too_old = now_s - copy.fetched_s > checked.age_s_max
    is_in_budget = not is_watched or is_too_old or (copy.has_origin_ttl and not flags & _STABLE)
    if unchecked == ExpiryDecision.BUDGET:
        return ExpiryDecision.BUDGET if is_in_budget else ExpiryDecision.SERVE
    if not flags & _SWEPT:
        return (
            ExpiryDecision.SERVE
            if copy.is_for_crawler and not is_in_budget
            else ExpiryDecision.WAIT
        )
    is_queued = flags & _QUEUED and page.checks_variant(copy)
    return ExpiryDecision.WAIT_IF_FEW if is_queued and not is_too_old else ExpiryDecision.WAIT


class Waiters:
    """The clients of one node that wait for outdated pages."""

    def __init__(self) -> None:
        self._waiting: list[tuple[float, bytes]] = []

    def try_begin(self, key: bytes, now_s: float) -> bool:
        self._waiting = [each for each in self._waiting if now_s - each[0] < WAIT_S_MAX]
        if len(self._waiting) >= WAITING_MAX:
            return False
        self._waiting.append((now_s, key))
        return True

    def end(self, key: bytes) -> None:
        self._waiting = [each for each in self._waiting if each[1] != key]
