"""Combines a site's own settings with its `recipe` and its `public_paths`.

The result is an ordinary `SiteConfig`, so the compiler and the hash of the caching rules know
nothing about recipes. docs/recipes/README.md defines the precedence for each kind of rule.
"""

from __future__ import annotations

import functools
import tomllib
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from neuro.config.key_lines import find_key_lines
from neuro.config.option_declaration import keys_of, subtables_of
from neuro.config.sites.conditions import Conditions
from neuro.config.sites.recipes import RECIPES
from neuro.config.sites.rules import BypassRule, RequestHeaderRule
from neuro.config.sites.schema import DEFAULT_HOST, KeyConfig, SiteConfig
from neuro.config.toml_table import TableReader
from neuro.util.invariants import check

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.config.key_lines import KeyPath

PLACEHOLDER_KEYS: Final = {"hosts": [DEFAULT_HOST], "origins": ["http://localhost"]}
"""Keys that complete a table of rules to a valid site."""
_LAST_RULE_WINS: Final = ("request_headers", "response_headers")


def expand_site(site: SiteConfig, written: Mapping[str, Any]) -> SiteConfig:
    """Return `site`, which was read from the TOML table `written`, with all its implied rules."""
    if site.recipe is not None:
        recipe, table = _parse_recipe(site.recipe)
        recipe = replace(recipe, bypass=tuple(_adapt_bypass(rule, site) for rule in recipe.bypass))
        site = _merge(site, written, recipe, table)
    if site.public_paths:
        rule = RequestHeaderRule(path=site.public_paths, methods=("GET",), remove=("Cookie",))
        site = replace(site, request_headers=(*site.request_headers, rule))
    return site


def trace_rule(
    site: SiteConfig, table: str, index: int
) -> tuple[Literal["site", "recipe", "public_paths"], int]:
    """Return what defines a rule in an array of an expanded site, and the rule's index there."""
    count = len(getattr(site, table))
    if table == "request_headers" and site.public_paths and index == count - 1:
        return "public_paths", 0
    if site.recipe is None:
        return "site", index
    inherited = len(getattr(_parse_recipe(site.recipe)[0], table))
    if table in _LAST_RULE_WINS:
        return ("recipe", index) if index < inherited else ("site", index - inherited)
    own = count - inherited
    return ("site", index) if index < own else ("recipe", index - own)


def is_recipe_rule(site: SiteConfig, table: str, index: int) -> bool:
    """Whether a rule of an expanded site has only values of its recipe, which is published."""
    if trace_rule(site, table, index)[0] != "recipe":
        return False
    rule = getattr(site, table)[index]
    return not (site.public_paths and isinstance(rule, BypassRule) and rule.signed_in)


def locate_in_recipe(name: str | None, *path: str) -> str | None:
    """Return `recipe NAME:LINE` for a key or table below `[[site]]`, if the recipe has it."""
    number = name and _find_lines(name).get(("site", "0", *path))
    return f"recipe {name}:{number}" if number else None


@functools.cache
def _find_lines(name: str) -> dict[KeyPath, int]:
    return find_key_lines(RECIPES[name].text)


@functools.cache
def _parse_recipe(name: str) -> tuple[SiteConfig, dict[str, Any]]:
    (table,) = tomllib.loads(RECIPES[name].text)["site"]
    reader = TableReader(lambda *_: name, Path)
    site = reader.read(SiteConfig, table | PLACEHOLDER_KEYS, "site")
    check(not reader.errors, f"a recipe must be valid: {reader.errors}")
    return site, table


def _adapt_bypass(rule: BypassRule, site: SiteConfig) -> BypassRule:
    if not rule.signed_in:
        return rule
    # On the paths that a recipe exempts, `force` would store the responses of logged-in users.
    kept = () if any(ttl.mode == "force" for ttl in site.ttl) else rule.unless
    public = (Conditions(path=site.public_paths, methods=("GET",)),) if site.public_paths else ()
    return replace(rule, unless=(*kept, *public))


def _merge(own: Any, written: Mapping[str, Any], recipe: Any, table: Mapping[str, Any]) -> Any:
    """Merge two parsed tables. `written` and `table` show which keys each of them sets."""
    keys, changes = keys_of(type(own)), {}
    for name, item in table.items():
        attribute = keys[name].attribute if name in keys else name
        first, second = getattr(own, attribute), getattr(recipe, attribute)
        if name not in written:
            changes[attribute] = second
        elif name in keys:
            if isinstance(own, KeyConfig) and isinstance(first, tuple):
                changes[attribute] = tuple(dict.fromkeys(second + first))
        elif subtables_of(type(own))[name][1]:
            changes[attribute] = second + first if name in _LAST_RULE_WINS else first + second
        else:
            changes[attribute] = _merge(first, written[name], second, item)
    return replace(own, **changes)
