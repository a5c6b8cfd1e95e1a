"""Selects the `[[site.stale]]` rule for a cached response."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING
from zlib import crc32

from neuro.abi.records import OriginTtlBudget, PathMode
from neuro.edge.sites.cache_rules_hash import list_non_default_settings
from neuro.edge.sites.rule_table import ConditionList
from neuro.engine.cache.key import primary_of
from neuro.engine.internal_request_info import make_anonymous_request

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config.sites.rules import StaleRule


class StaleRules:
    """A site's rules, followed by its default.

    Attributes:
        limits: The path patterns of each rule and N, where 1 in N responses may be outdated. With
            0, a response is never served after its TTL.
        digest: A checksum of the rules, which is the same on all nodes that have them.
    """

    def __init__(self, rules: Sequence[StaleRule], default_one_in: int) -> None:
        self.limits = [(rule.path, rule.outdated_max) for rule in rules]
        self.limits.append(((), default_one_in))
        self._extends_origin_ttl = [
            rule.outdated_max > 0 and (rule.extends_origin_ttl or default_one_in > 0)
            for rule in rules
        ]
        self._extends_origin_ttl.append(default_one_in > 0)
        settings = [list_non_default_settings(rule) for rule in rules]
        # Each node applies this setting itself, so no list of checked pages depends on it.
        for each in settings:
            each.pop("extends_origin_ttl", None)
        self.digest = crc32(json.dumps([settings, default_one_in], sort_keys=True).encode())
        # The recipes have such a rule, and matching it would double the cost of a decision.
        is_unconditional = not rules or rules[0].is_unconditional
        self._conditions = None if is_unconditional else ConditionList(rules, PathMode.BROAD)

    @property
    def origin_ttl_budget(self) -> OriginTtlBudget:
        """Where a response may be served after a TTL that the origin has stated."""
        extends = self._extends_origin_ttl
        reachable = extends[:1] if self._conditions is None else extends
        if all(reachable):
            return OriginTtlBudget.ALL_PATHS
        return OriginTtlBudget.SOME_PATHS if any(reachable) else OriginTtlBudget.NONE

    def extends_origin_ttl(self, key: bytes) -> bool:
        """Whether the response with this key may be served after a TTL that its origin stated."""
        index = self.find_index(key)
        return index is not None and self._extends_origin_ttl[index]

    def allows(self, key: bytes) -> bool:
        """Whether the response with this key may be served after its TTL."""
        index = self.find_index(key)
        return index is not None and self.limits[index][1] > 0

    def find_index(self, key: bytes) -> int | None:
        """Return a key's position in `limits`, or None if an origin may read the path otherwise."""
        if self._conditions is None:
            return 0
        found = self._conditions.find(make_anonymous_request(primary_of(key)))
        if found is None:
            return len(self.limits) - 1
        index, is_certain = found
        return index if is_certain else None
