"""Selects the `[[site.stale]]` rule for a cached response."""

from __future__ import annotations

import json
from dataclasses import replace
from hashlib import blake2b
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.abi.records import PathMode, StaleLimit, StaleSettings
from neuro.edge.sites.cache_rules_hash import list_non_default_settings
from neuro.edge.sites.rule_table import ConditionList
from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.engine.cache.key import primary_of
from neuro.engine.internal_request_info import make_anonymous_request
from neuro.util.scaled_clock import to_real_s

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config.sites.rules import StaleRule

PROJECTED_ONE_IN: Final = 1_000
"""The limit for which a site without a staleness budget estimates the waits that one would save."""
PREFETCH_LEAD_S: Final = to_real_s(60)
"""The usual time for which a visitor reads a page, while the browser keeps the next one."""
_HASHED_ONE_IN: Final = 1_000
"""Stands for any limit in the digest, because only `off` affects a list of checked pages."""


class StaleRules:
    """A site's rules, followed by its default.

    Attributes:
        limits: The path patterns of each rule and N, where 1 in N page views, and 1 in N other
            responses, may be outdated. With 0, a response is never served after its TTL.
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
        self.is_active = any(one_in for _, one_in in self.limits)
        hashed = [replace(rule, outdated_max=_normalize(rule.outdated_max)) for rule in rules]
        settings = [list_non_default_settings(rule) for rule in hashed]
        # Each node applies this setting itself, so no list of checked pages depends on it.
        for each in settings:
            each.pop("extends_origin_ttl", None)
        text = json.dumps([settings, _normalize(default_one_in)], sort_keys=True)
        self.digest = crc32(text.encode())
        # The recipes have such a rule, and matching it would double the cost of a decision.
        is_unconditional = not rules or rules[0].is_unconditional
        self._conditions = None if is_unconditional else ConditionList(rules, PathMode.BROAD)

    def list_limits(self, title: str, *, is_projected: bool) -> list[StaleLimit | None]:
        """Return the staleness budget of each entry of `limits`, for the site with this title.

        With `is_projected`, a default of 0 gets an inactive budget that only counts.
        """
        limits: list[StaleLimit | None] = []
        for (paths, one_in), extends in zip(self.limits, self._extends_origin_ttl, strict=True):
            scope = int.from_bytes(blake2b(repr((title, paths)).encode(), digest_size=8).digest())
            if one_in:
                limits.append(StaleLimit(scope, one_in, is_active=True, extends_origin_ttl=extends))
            elif is_projected and not paths:
                # Its own scope keeps its counters apart from those of a later, real budget.
                limits.append(
                    StaleLimit(
                        scope ^ 1, PROJECTED_ONE_IN, is_active=False, extends_origin_ttl=True
                    )
                )
            else:
                limits.append(None)
        return limits

    def to_settings(self, title: str, *, is_projected: bool) -> StaleSettings:
        """Return the rules as the engine takes them. The arguments are those of `list_limits`."""
        extends = self._extends_origin_ttl
        return StaleSettings(
            conditions=[] if self._conditions is None else self._conditions.to_rules(),
            limits=self.list_limits(title, is_projected=is_projected),
            extends_all_origin_ttls=all(extends[:1] if self._conditions is None else extends),
            age_s_max=PAGE_AGE_S_MAX,
            prefetch_lead_s=PREFETCH_LEAD_S,
        )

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


def _normalize(one_in: int) -> int:
    return _HASHED_ONE_IN if one_in else 0
