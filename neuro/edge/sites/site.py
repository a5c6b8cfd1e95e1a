"""Python's state for one site. The engine serves its requests."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from neuro.edge.sites.cache_decision_log import DecisionLog
    from neuro.edge.sites.site_origins import SiteOrigins
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.edge.sites.stale_rules import StaleRules
    from neuro.engine.cache import SharedCachePolicy


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False, kw_only=True)
class Site:
    """A site's compiled rules, cache policy and origins."""

    rules: SiteRules
    policy: SharedCachePolicy
    origins: SiteOrigins
    decisions: DecisionLog
    stale_rules: StaleRules
    has_staleness_budget: bool = False
    has_checks: bool = False
    cdn_id: bytes
    """This node's name in CDN-Loop."""
