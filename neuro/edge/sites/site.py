"""Python's state for one site. The engine serves its requests."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from neuro.abi.records import CachePolicy
    from neuro.edge.sites.cache_decision_log import DecisionLog
    from neuro.edge.sites.site_origins import SiteOrigins
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.edge.sites.stale_rules import StaleRules


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False, kw_only=True)
class Site:
    """A site's compiled rules, cache policy and origins."""

    rules: SiteRules
    policy: CachePolicy
    rules_digest: bytes
    """Hash of the rules that affect stored responses, which nodes compare; empty for defaults."""
    origins: SiteOrigins
    decisions: DecisionLog
    stale_rules: StaleRules
    has_adaptive_ttl: bool = False
    """Whether heuristic TTLs depend on the request rate of each object."""
    is_staleness_projected: bool = False
    """Whether the node estimates what a staleness budget would save if the site has none."""
    has_checks: bool = False
    cdn_id: bytes
    """This node's name in CDN-Loop."""

    @property
    def has_staleness_budget(self) -> bool:
        """Whether any of the site's responses may be served after its TTL."""
        return self.stale_rules.is_active
