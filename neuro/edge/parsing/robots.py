"""Parses robots.txt, and matches paths against its rules.

`urllib.robotparser` implements neither wildcards nor the longest match. Patterns are matched
without backtracking, because they are untrusted.

Source: RFC 9309.
"""

from __future__ import annotations

import codecs
import re
from typing import Final
from urllib.parse import unquote_to_bytes

BYTES_MAX: Final = 512 << 10
"""Section 2.5 requires at least 500 KiB."""
_PRODUCT: Final = b"neurocache"
_ENCODED_SLASH: Final = re.compile(rb"%2f", re.IGNORECASE)


class Robots:
    """The rules for NeuroCache, or else those for all crawlers, and the URLs of the sitemaps."""

    def __init__(self, data: bytes) -> None:
        self.sitemaps: list[str] = []
        groups: dict[bytes, list[tuple[bytes, bool]]] = {}
        agents, has_rules = set[bytes](), False
        for line in data[:BYTES_MAX].removeprefix(codecs.BOM_UTF8).splitlines():
            name, _, value = map(bytes.strip, line.partition(b"#")[0].partition(b":"))
            if (name := name.lower()) == b"sitemap":
                self.sitemaps.append(value.decode(errors="replace"))
            elif name == b"user-agent":
                if has_rules:
                    agents, has_rules = set(), False
                if (agent := value.partition(b"/")[0].lower()) in (_PRODUCT, b"*"):
                    agents.add(agent)
                    groups.setdefault(agent, [])
            elif name in (b"allow", b"disallow"):
                has_rules = True
                for agent in agents if value else ():
                    groups[agent].append((value, name == b"allow"))
        rules = groups.get(_PRODUCT, groups.get(b"*", []))
        rules.sort(key=lambda rule: (len(_decode(rule[0])), rule[1]), reverse=True)
        self._rules = [(_split(pattern), is_allowed) for pattern, is_allowed in rules]

    def allows(self, path: bytes) -> bool:
        """Whether the longest matching rule, if there is one, allows a path."""
        path = _decode(path)
        for parts, is_allowed in self._rules:
            if path.startswith(parts[0]) and _matches_rest(parts, path):
                return is_allowed
        return True


def _decode(text: bytes) -> bytes:
    return unquote_to_bytes(_ENCODED_SLASH.sub(b"%252F", text)) if b"%" in text else text


def _split(pattern: bytes) -> list[bytes]:
    """Return the literal parts between the wildcards of a pattern for the whole path."""
    pattern = pattern[:-1] if pattern.endswith(b"$") else pattern + b"*"
    return [*map(_decode, pattern.split(b"*"))]


def _matches_rest(parts: list[bytes], path: bytes) -> bool:
    at = len(parts[0])
    if len(parts) == 1:
        return at == len(path)
    for part in parts[1:-1]:
        if (at := path.find(part, at)) < 0:
            return False
        at += len(part)
    return path.endswith(parts[-1], at)
