"""The message that tells the engine which pages a browser should prefetch from a given page.

The engine turns such a *rule file* into speculation rules, and may cache it for further visitors
(zig/src/fetch/drivers/speculation_rules.zig).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.abi_constants import encode
from neuro.engine.cpu_budget import Level

if TYPE_CHECKING:
    from neuro.engine.abi_constants import Encoded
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


class Validity(NamedTuple):
    """How long, how often and to whom the engine may serve a page's speculation rules from its
    cache, instead of having them computed again. With the defaults, it must not reuse them.
    """

    lifetime_ms: int = 0
    use_count: int = 0
    is_for_first_views_only: bool = False
    """Whether the cached speculation rules are only for visitors on their first page. The others
    then get rules that are computed from the pages that they have viewed.
    """


class RuleFile(NamedTuple):
    """The pages that a browser should prefetch from one page, as a reply to the engine's query.

    The engine formats them as speculation rules. Each page is the `entry` of a `CachedPage`.
    """

    version: int
    """A counter that rises whenever all cached speculation rules are discarded. The engine caches
    only rules with the current value, so a reply that was in flight cannot restore old ones.
    """
    validity: Validity
    may_be_stale: bool
    """Whether the site may serve expired pages, so that the prefetch list stays valid after the TTL
    of the pages that it names or was derived from.
    """
    selecting_names: bytes
    """The names of the request headers that select among the site's cached variants (`Vary`),
    separated by commas. The prefetch list applies only to browsers that send the same values.
    """
    sources: list[Encoded]
    """The pages in whose HTML the links to prefetch were found. The prefetch list is outdated as
    soon as one of them changes.
    """
    predicted: list[Encoded]
    """The pages that the browser should prefetch at once, the likeliest first."""
    linked: list[Encoded]
    """The pages that the browser should prefetch when the pointer hovers over their link."""

    def to_bytes(self) -> bytes:
        """Encode this list of pages for a browser to prefetch, in the engine's message format."""
        return encode(self)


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
