"""The origins of a site and of its routes, and the choice between them for a request."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.edge.origins.origin_set import OriginSet
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.internal_request_info import AnyRequest


class SiteOrigins:
    """A site's origin sets, in the order of `SiteSettings.origin_sets`."""

    def __init__(self, rules: SiteRules, sets: Sequence[OriginSet]) -> None:
        self._rules = rules
        self.sets = sets
        self.own = sets[0]
        """The origins for requests that match no route. The set may be empty."""

    def choose(self, info: AnyRequest) -> OriginSet:
        """Return the origins to which a request is sent."""
        return self.sets[self._rules.find_route(info)]
