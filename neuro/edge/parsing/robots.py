"""Parses robots.txt, and matches paths against its rules.

`urllib.robotparser` implements neither wildcards nor the longest match. Patterns are matched
without backtracking, because they are untrusted.

Source: RFC 9309.
"""

from __future__ import annotations

import codecs
import re
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

BYTES_MAX: Final = 512 << 10
"""Section 2.5 requires at least 500 KiB."""
_PRODUCT: Final = b"neurocache"
_ENCODED_SLASH: Final = re.compile(rb"%2f", re.IGNORECASE)


class _Rule(NamedTuple):
    pattern: bytes
    is_allowed: bool


class Robots:
    """The rules for NeuroCache, or else those for all crawlers, and the URLs of the sitemaps."""

    def __init__(self, data: bytes) -> None:
        lines = data[:BYTES_MAX].removeprefix(codecs.BOM_UTF8).splitlines()
        records = [_split_line(line) for line in lines]
        self.sitemaps = [
            value.decode(errors="replace") for name, value in records if name == b"sitemap"
        ]
        groups = _group_rules(records)
        rules = groups.get(_PRODUCT, groups.get(b"*", []))
        # The longest pattern wins, and `Allow` wins a tie.
        rules.sort(key=lambda rule: (len(_decode(rule.pattern)), rule.is_allowed), reverse=True)
        self.rules = [(_split(pattern), is_allowed) for pattern, is_allowed in rules]
        """In order of precedence, the literal parts of each pattern, and whether it allows."""

    def allows(self, path: bytes) -> bool:
        """Whether the longest matching rule, if there is one, allows a path."""
        path = _decode(path)
        for parts, is_allowed in self.rules:
            if path.startswith(parts[0]) and _matches_rest(parts, path):
                return is_allowed
        return True


def _split_line(line: bytes) -> tuple[bytes, bytes]:
    """Return the lowercase name and the value of a line, without its comment."""
    name, _, value = line.partition(b"#")[0].partition(b":")
    return name.strip().lower(), value.strip()


def _group_rules(records: list[tuple[bytes, bytes]]) -> dict[bytes, list[_Rule]]:
    """Return the rules by user agent, for NeuroCache and for `*` if the file names them."""
    groups: dict[bytes, list[_Rule]] = {}
    agents: set[bytes] = set()  # Those of the current group.
    has_rules = False
    for name, value in records:
        if name == b"user-agent":
            if has_rules:  # A new group starts.
                agents.clear()
                has_rules = False
            agent = value.partition(b"/")[0].lower()
            if agent in (_PRODUCT, b"*"):
                agents.add(agent)
                groups.setdefault(agent, [])
        elif name in (b"allow", b"disallow"):
            has_rules = True
            if value:
                for agent in agents:
                    groups[agent].append(_Rule(value, is_allowed=name == b"allow"))
    return groups


def _decode(text: bytes) -> bytes:
    return unquote_to_bytes(_ENCODED_SLASH.sub(b"%252F", text)) if b"%" in text else text


def _split(pattern: bytes) -> list[bytes]:
    """Return the literal parts between the wildcards of a pattern for the whole path."""
    pattern = pattern[:-1] if pattern.endswith(b"$") else pattern + b"*"
    return [_decode(part) for part in pattern.split(b"*")]


def _matches_rest(parts: list[bytes], path: bytes) -> bool:
    """Whether a path that starts with the first part has the others in order, up to its end."""
    at = len(parts[0])
    if len(parts) == 1:
        return at == len(path)
    for part in parts[1:-1]:
        at = path.find(part, at)
        if at < 0:
            return False
        at += len(part)
    return path.endswith(parts[-1], at)
