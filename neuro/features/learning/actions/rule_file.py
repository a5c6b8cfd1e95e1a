"""The speculation rules of a page, as zig/src/fetch/drivers/speculation_rules.zig reads them."""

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
"""How long the engine keeps a file at low load, at high load, and at most in overload."""
LOW_LOAD_USES_PER_VIEW: Final = 1 / 16
"""How often a file is served at low load before it is computed again, relative to the earlier views
of its page. For example, the file of a page with 160 views is served 10 times.
"""


class Validity(NamedTuple):
    """When and to whom the engine may serve a file again. By default, it must not."""

    lifetime_ms: int = 0
    use_count: int = 0
    is_for_first_views_only: bool = False
    """Whether visitors with a history get their own rules instead."""


class RuleFile(NamedTuple):
    """A reply to the engine. Each page is the `entry` of a `CachedPage`."""

    version: int
    """The engine keeps only files with the version that `LearnedValues` has set last."""
    validity: Validity
    may_be_stale: bool
    """Whether a staleness budget may serve the sources and the linked pages after their TTL."""
    selecting_names: bytes
    """The request headers that the choice of variants depends on, separated by commas."""
    sources: list[Encoded]
    """The pages whose links were used. The file is outdated as soon as one of them changes."""
    predicted: list[Encoded]
    """The pages to prefetch at once, the likeliest first."""
    linked: list[Encoded]
    """The pages to prefetch on hover."""

    def to_bytes(self) -> bytes:
        """Encode the file for the engine."""
        return encode(self)


def choose_validity(load: Load, view_count: float) -> Validity:
    """Return how long and how often the engine may serve a file that uses no visitor's history.

    `view_count` is the number of the page's views so far. Each new view changes the predictions of
    a page with few views the most, so its file is replaced after fewer uses.
    """
    if load.level == Level.LOW:
        use_count = int(LOW_LOAD_USES_PER_VIEW * view_count)
        return Validity(1_000 * LOW_LOAD_LIFETIME_S, use_count, is_for_first_views_only=True)
    lifetime_s = min(LIFETIME_S_MAX, LIFETIME_S / load.view_share)
    use_count = int(max(1, view_count) / load.view_share)
    return Validity(int(1_000 * lifetime_s), use_count)
