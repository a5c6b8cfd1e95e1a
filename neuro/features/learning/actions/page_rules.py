"""Finds the site rules that restrict what prediction may tell browsers about a cached page.

Speculation rules and image preload headers are shared by all visitors, so one visitor's request
cannot decide whether a site rule applies. Only the conditions on the URL are tested, and a rule is
assumed to apply to some client whenever those match.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl, unquote

from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from neuro.config.sites.conditions import Conditions, RequestRule
    from neuro.config.sites.schema import SiteConfig


def may_be_denied(config: SiteConfig, key: bytes, permitted_key: bytes) -> bool:
    """Whether an access, client or challenge rule may deny a cached page to a client that was
    permitted to request another URL.

    The response for that URL must then reveal nothing from the page, such as its links. A rule that
    covers both URLs does not count, because the client has already passed it.
    """
    rules: list[RequestRule] = [each for each in config.access if each.allow or each.deny]
    rules += (each for each in config.challenge if each.applies_to == "all")
    rules += (each for each in config.client if each.applies_to == "all" and each.action == "deny")
    covering = [rule for rule in rules if _matches_url(rule, key)]
    if not covering:
        return False
    # Only the first client rule applies, so one that does not deny is an exception to later ones.
    exceptions: list[Conditions] = [each for each in config.client if each.action != "deny"]
    exceptions += (each for rule in covering for each in rule.unless)
    return not all(_matches_url(rule, permitted_key) for rule in covering) or any(
        _matches_url(each, permitted_key) and not _matches_url(each, key) for each in exceptions
    )


def may_add_header(config: SiteConfig, key: bytes, name: str) -> bool:
    """Whether a response header rule may set the header with this lowercase name for a URL."""
    return any(
        name in map(str.lower, dict(rule.set)) and _matches_url(rule, key)
        for rule in config.response_headers
    )


def _matches_url(conditions: Conditions, key: bytes) -> bool:
    path, _, query = split_key(key.decode("latin-1")).target.partition("?")
    paths = conditions.path_patterns
    if paths and not any(_matches(unquote(path), unquote(each)) for each in paths):
        return False
    return not conditions.query or any(
        _matches(f"{name}={value}", each if "=" in each else f"{each}=*")
        for name, value in parse_qsl(query, keep_blank_values=True)
        for each in conditions.query
    )


def _matches(text: str, pattern: str) -> bool:
    """Whether a pattern matches, ignoring case. Its only wildcard is `*`."""
    return fnmatchcase(text.lower(), pattern.lower().replace("[", "[[]").replace("?", "[?]"))
