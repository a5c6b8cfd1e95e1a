"""Selects the `[[site.stale]]` rule for a cached response."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING
from zlib import crc32

from neuro.abi.records import PathMode
from neuro.config.sites.rules import StaleRule
from neuro.edge.sites.cache_rules_hash import list_non_default_settings
from neuro.edge.sites.rule_table import ConditionList
from neuro.engine.cache.key import primary_of
from neuro.engine.internal_request_info import make_anonymous_request

if TYPE_CHECKING:
    from collections.abc import Sequence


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
        settings = [list_non_default_settings(rule) for rule in rules]
        self.digest = crc32(json.dumps([settings, default_one_in], sort_keys=True).encode())
        # The recipes have such a rule, and matching it would double the cost of a decision.
        is_unconditional = not rules or rules[0] == StaleRule(outdated_max=rules[0].outdated_max)
        self._conditions = None if is_unconditional else ConditionList(rules, PathMode.BROAD)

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
