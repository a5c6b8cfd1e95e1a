"""Chooses how long the engine may reuse the list of pages to prefetch from a given page.

The engine turns such a list, a *rule file*, into speculation rules, and may cache it for further
visitors (zig/src/fetch/drivers/speculation_rules.zig).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.abi.records import Validity
from neuro.engine.cpu_budget import Level

if TYPE_CHECKING:
    from neuro.engine.cpu_budget import Load

LOW_LOAD_LIFETIME_S: Final = 10
LIFETIME_S: Final = 60
LIFETIME_S_MAX: Final = 600
"""These three constants are how long the engine caches a page's speculation rules, which list the
pages for a browser to prefetch: at low load, at high load, and at most in overload.
"""
LOW_LOAD_USES_PER_VIEW: Final = 1 / 16
"""At low load, how often the engine may serve a page's cached speculation rules before they are
computed again, per earlier view of the page. For example, the rules of a page with 160 views are
served 10 times.
"""


def choose_validity(load: Load, view_count: float) -> Validity:
    """Return how long and how often the engine may reuse a page's speculation rules for other
    visitors.

    This is only for rules that depend on no visitor's history. The higher the load, the longer they
    are reused. `view_count` is the number of the page's views so far. A new view changes the
    predictions most for a page with few views, so the rules of such a page are replaced after fewer
    uses.
    """
    if load.level == Level.LOW:
        use_count = int(LOW_LOAD_USES_PER_VIEW * view_count)
        return Validity(1_000 * LOW_LOAD_LIFETIME_S, use_count, is_for_first_views_only=True)
    lifetime_s = min(LIFETIME_S_MAX, LIFETIME_S / load.view_share)
    use_count = int(max(1, view_count) / load.view_share)
    return Validity(int(1_000 * lifetime_s), use_count)
