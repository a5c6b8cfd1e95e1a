"""A model of zig/src/shared/checked_pages.zig, for simulations that have no engine.

test_checked_pages.py compares it with the engine.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from neuro.abi.constants import CheckedPageFlag
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.engine.checked_pages import PAGE_RECORD, to_ms

if TYPE_CHECKING:
    from neuro.engine.checked_pages import CheckedList


class CheckedDecision(Enum):
    """What the checks say about an expired copy. With `BUDGET`, its own risk decides."""

    SERVE = auto()
    WAIT = auto()
    BUDGET = auto()


class Copy(NamedTuple):
    """A cached response."""

    key: bytes
    fetched_s: float
    """On the watcher's clock. The engine has the start of that second."""
    has_origin_ttl: bool = False
    is_document: bool = True
    variant: int = 0


class _Page(NamedTuple):
    cutoff_ms: int
    variant: int
    flags: int

    def checks_variant(self, copy: Copy) -> bool:
        return not self.flags & CheckedPageFlag.IS_VARIANT_KNOWN or self.variant == copy.variant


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


def decide(checked: CheckedList, copy: Copy, now_s: float) -> CheckedDecision:
    """Return the engine's decision about a copy that is expired or outdated."""
    if is_outdated(checked, copy, now_s):
        return CheckedDecision.WAIT
    if not copy.is_document or (page := _find_page(checked, copy.key)) is None:
        return CheckedDecision.BUDGET
    is_ttl_final = checked.is_ttl_mostly_final
    if page.flags & CheckedPageFlag.IS_TTL_KNOWN:
        is_ttl_final = bool(page.flags & CheckedPageFlag.IS_TTL_FINAL)
    if is_ttl_final:
        return CheckedDecision.WAIT
    is_watched = to_ms(now_s) <= checked.checked_until_ms
    is_too_old = now_s - copy.fetched_s > checked.age_s_max
    is_stable = page.flags & CheckedPageFlag.IS_STABLE
    if copy.has_origin_ttl or is_too_old or not (is_watched and is_stable):
        return CheckedDecision.BUDGET
    return CheckedDecision.SERVE
