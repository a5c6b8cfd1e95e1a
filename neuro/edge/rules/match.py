"""Whether a rule is for a request: patterns of paths, statuses, networks, cookies.

Owns the comparisons and the normal form of a path. Never acts on a result.

A path has many spellings: an origin may decode `%61`, merge `//`, resolve `..`, take a backslash
for `/` or drop `;parameters`. A rule that protects must hold for all of them, so it is compared
with the path as sent and with the normal form, and either is enough. A rule that keeps people out
is compared without case as well, and with what a path becomes where two servers in a row decode it.
A rule that lets more be stored must not be led astray by any spelling, so it passes over paths that
have several.
"""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

from neuro.http.proxying.cookie_names import cookies_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.config.sites.kinds import Network, StatusRange
    from neuro.http.fields import Fields

_ESCAPE_START: Final = re.compile(rb"%(?=[0-9A-Fa-f]{2})")
# Where some server ends a path, or begins another segment: `/ \\ . ; NUL`, line breaks, `# ?`, and
# whatever a second decoding brings.
_HIDDEN: Final = re.compile(rb"#|%(2f|5c|2e|3b|0[0-9a-f]|23|3f|25[0-9a-f]{2})", re.IGNORECASE)
DECODINGS_MAX: Final = 4
"""Servers in a row that each decode a path; more have not been seen."""
_ANY_PATH: Final = frozenset(("*", "/*"))


def path_of(target: bytes) -> bytes:
    """The path of a target, without its query."""
    return target.partition(b"?")[0]


@lru_cache(maxsize=32)  # Every rule of a site needs it for the same path, which may be long.
def normal_path(path: bytes) -> bytes:
    """The path as the most obliging origin would read it."""
    decoded = _decode(path).partition(b"\0")[0]
    segments: list[bytes] = []
    for segment in decoded.replace(b"\\", b"/").split(b"/"):
        name = segment.partition(b";")[0]
        if name == b"..":
            if segments:
                segments.pop()
        elif name not in (b"", b"."):
            segments.append(name)
    is_directory = decoded.endswith((b"/", b"/.", b"/..", b"\\"))
    joined = b"/" + b"/".join(segments)
    return joined + b"/" if is_directory and segments else joined


def plainest_path(path: bytes) -> bytes:
    """The normal form of the normal form, and so on: the second who decodes `%2561` has an `a`."""
    return _readings(path)[-1]


def _readings(path: bytes) -> list[bytes]:
    """The path as sent, and what it becomes with each server that decodes it."""
    readings = [path]
    for _ in range(DECODINGS_MAX):
        plain = normal_path(readings[-1])
        if plain == readings[-1]:
            break
        readings.append(plain)
    return readings


def is_straight(path: bytes, normal: bytes) -> bool:
    """Whether a path has one reading: no detour, and no separator that only some servers see."""
    return _HIDDEN.search(path) is None and _decode(path) == normal


def _decode(path: bytes) -> bytes:
    if b"%" not in path:
        return path
    # `%41` becomes `\x41`, which the codec decodes without a Python call for each escape.
    escaped = _ESCAPE_START.sub(rb"\\x", path.replace(b"\\", b"\\\\"))
    return escaped.decode("unicode_escape").encode("latin-1")


class PathPattern:
    """A pattern in which `*` stands for any bytes; the cost of a comparison is linear."""

    __slots__ = ("_is_any", "_parts", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self._parts = text.encode("latin-1").split(b"*")
        self._is_any = text in _ANY_PATH

    def match(self, path: bytes) -> tuple[bytes, ...] | None:
        """What each `*` stands for, each as short as can be but the last, or None."""
        first, *rest = self._parts
        if not path.startswith(first):
            return None
        if not rest:
            return () if path == first else None
        last = rest.pop()
        end = len(path) - len(last)
        position = len(first)
        if end < position or not path.endswith(last):
            return None
        stars: list[bytes] = []
        for part in rest:
            found = path.find(part, position, end)
            if found < 0:
                return None
            stars.append(path[position:found])
            position = found + len(part)
        return (*stars, path[position:end])

    def is_match(self, path: bytes) -> bool:
        """Whether the pattern stands for the whole path."""
        return self._is_any or self.match(path) is not None


class PathSet:
    """Patterns of one rule."""

    __slots__ = ("_plain", "is_any", "patterns")

    def __init__(self, texts: Iterable[str]) -> None:
        self.patterns = tuple(PathPattern(text) for text in texts)
        self.is_any = any(text in _ANY_PATH for text in texts)
        plain = {text.lower() for text in texts}
        plain |= {unquote_to_bytes(text).lower().decode("latin-1") for text in texts}
        self._plain = tuple(PathPattern(text) for text in sorted(plain))

    def protects(self, path: bytes) -> bool:
        """For rules that keep people out: whether one reading of the path matches, without case."""
        if self.is_any or not self.patterns:
            return self.is_any
        readings = [reading.lower() for reading in _readings(path)]
        return any(item.is_match(reading) for item in self._plain for reading in readings)

    def guards(self, path: bytes, normal: bytes) -> bool:
        """For rules that shorten or take away: whether one spelling of the path matches."""
        if self.is_any:
            return True
        return any(item.is_match(path) or item.is_match(normal) for item in self.patterns)

    def covers(self, path: bytes, normal: bytes) -> bool:
        """For rules that let more be stored: whether the path matches and has one reading."""
        if self.is_any:
            return True
        is_match = any(item.is_match(path) for item in self.patterns)
        return is_match and is_straight(path, normal)


def fill_target(template: str, stars: tuple[bytes, ...], query: bytes) -> bytes:
    """The template with `$1` to `$9` replaced by what the stars stood for, and the query behind it.

    A path stays a path: `//evil.example` would be another host to a browser, and so would `/\\`.

    Args:
        query: with its question mark, or nothing.
    """

    def put(match: re.Match[bytes]) -> bytes:
        index = int(match[1]) - 1
        return stars[index] if index < len(stars) else b""

    filled = re.sub(rb"\$([1-9])", put, template.encode("ascii"))
    if filled.startswith((b"//", b"/\\")):
        filled = b"/" + filled.lstrip(b"/\\")
    return filled + (query.replace(b"?", b"&", 1) if b"?" in filled else query)


def is_status(ranges: tuple[StatusRange, ...], status: int) -> bool:
    """Whether a status is in one of the ranges."""
    return any(item.low <= status <= item.high for item in ranges)


class NetworkSet:
    """Client networks of one rule."""

    __slots__ = ("_networks",)

    def __init__(self, networks: Iterable[Network]) -> None:
        self._networks = tuple(networks)

    def __bool__(self) -> bool:
        return bool(self._networks)

    def __contains__(self, address: object) -> bool:
        if not self._networks or not isinstance(address, str):
            return False
        numeric = ipaddress.ip_address(address)
        if isinstance(numeric, ipaddress.IPv6Address) and numeric.ipv4_mapped is not None:
            numeric = numeric.ipv4_mapped
        return any(
            network.version == numeric.version and numeric in network for network in self._networks
        )


def has_cookie(fields: Fields, names: Iterable[bytes]) -> bool:
    """Whether a request has one of the cookies; a name may end with `*`."""
    present = [name for name, _ in cookies_of(fields)]
    return any(
        any(name.startswith(wanted[:-1]) for name in present)
        if wanted.endswith(b"*")
        else wanted in present
        for wanted in names
    )
