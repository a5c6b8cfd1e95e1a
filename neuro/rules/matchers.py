"""Whether a rule is for a request: patterns of paths, statuses, networks, cookies.

Owns the comparisons and the normal form of a path. Never acts on a result.

A path has many spellings: an origin may decode `%61`, merge `//`, resolve `..%2f`, take a backslash
for `/` or drop `;parameters`. A rule that protects must hold for all of them, so it is compared
with the path as sent and with the normal form, and either is enough. A rule that keeps people out
is compared without case as well, and with what a path becomes where two servers in a row decode it.
A rule that lets more be stored must not be led astray by any spelling, so it passes over paths that
have several.

Plain `.` and `..` segments never get here: the engine removes them before any rule applies.
"""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final
from urllib.parse import quote_from_bytes

from neuro.http.proxying.ignored_cookies import parse_cookies

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Sequence

    from neuro.config.sites.site_value_types import Network, StatusRange
    from neuro.http.headers import Headers

_ESCAPE_START: Final = re.compile(rb"%(?=[0-9A-Fa-f]{2})")
# Where some server ends a path, or begins another segment: `/ \\ . ; NUL`, line breaks, `# ?`, and
# whatever a second decoding brings.
_HIDDEN: Final = re.compile(rb"#|%(2f|5c|2e|3b|0[0-9a-f]|23|3f|25[0-9a-f]{2})", re.IGNORECASE)
DECODINGS_MAX: Final = 4
"""Servers in a row that each decode a path; more have not been seen."""
_ESCAPED: Final = re.compile(rb"%[0-9A-Fa-f]{2}")
_ESCAPE_OR_BYTE: Final = re.compile(rb"%[0-9A-Fa-f]{2}|.", re.DOTALL)
_SEPARATORS: Final = re.compile(rb"[/\\]+")
# A `..` segment, with everything at which some server ends a segment or trims it.
_PARENT: Final = re.compile(rb"(?<=[/\\])\.\.(?= *(?:[/\\;?#\x00-\x1f]|\Z))")
_REFERENCE: Final = re.compile(rb"\$([1-9])")
_QUERY_DELIMITER: Final = re.compile(rb"[&;=+]")
_ANY_PATH: Final = frozenset(("*", "/*"))


def path_of(target: bytes) -> bytes:
    """The path of a target, without its query."""
    return target.partition(b"?")[0]


@lru_cache(maxsize=32)  # Every rule of a site needs it for the same path, which may be long.
def normal_path(path: bytes) -> bytes:
    """The path as the most obliging origin would read it."""
    decoded = _decode(path).partition(b"\0")[0].replace(b"\\", b"/")
    return _resolve(decoded, [segment.partition(b";")[0] for segment in decoded.split(b"/")])


@lru_cache(maxsize=32)
def _file_path(path: bytes) -> bytes:
    """Return the path as nginx reads it: a backslash or `;` is an ordinary character."""
    decoded = _decode(path)
    return _resolve(decoded, decoded.split(b"/"))


def _resolve(decoded: bytes, names: list[bytes]) -> bytes:
    segments: list[bytes] = []
    for name in names:
        if name == b"..":
            if segments:
                segments.pop()
        elif name not in (b"", b"."):
            segments.append(name)
    is_directory = decoded.endswith((b"/", b"/.", b"/.."))
    joined = b"/" + b"/".join(segments)
    return joined + b"/" if is_directory and segments else joined


def plainest_path(path: bytes) -> bytes:
    """The normal form of the normal form, and so on: the second who decodes `%2561` has an `a`.

    Empty if the path has a `..` segment in any spelling, because servers resolve it differently.
    """
    return b"" if _count_parents(path) else _readings(path)[-1]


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


@lru_cache(maxsize=32)
def _decode_within_segments(path: bytes) -> bytes:
    """Decode each escape to one byte; `%2F` becomes NUL, so that it does not separate segments."""
    return _decode(path.replace(b"%2F", b"%00").replace(b"%2f", b"%00"))


@lru_cache(maxsize=32)
def _upper_escapes(path: bytes) -> bytes:
    return _ESCAPED.sub(lambda match: match[0].upper(), path)


def _find_stars(parts: list[bytes], path: bytes) -> list[tuple[int, int]] | None:
    """Return the span of each `*` between the literal `parts`, or None if they do not match."""
    first, *rest = parts
    if not path.startswith(first):
        return None
    if not rest:
        return [] if path == first else None
    last = rest.pop()
    end = len(path) - len(last)
    position = len(first)
    if end < position or not path.endswith(last):
        return None
    spans = []
    for part in rest:
        found = path.find(part, position, end)
        if found < 0:
            return None
        spans.append((position, found))
        position = found + len(part)
    return [*spans, (position, end)]


def _matches_any(spellings: Iterable[list[bytes]], *paths: bytes) -> bool:
    return any(_find_stars(parts, path) is not None for parts in spellings for path in paths)


class PathPattern:
    """A pattern in which `*` stands for any bytes; the cost of a comparison is linear."""

    __slots__ = ("_decoded", "parts", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.parts = text.encode("latin-1").split(b"*")
        self._decoded = [_decode_within_segments(part) for part in self.parts]

    def match(self, path: bytes) -> tuple[bytes, ...] | None:
        """What each `*` stands for, each as short as can be but the last, or None.

        An escape other than `%2F` equals the byte that it encodes, in the pattern and in the path.
        The captures keep the spelling of `path`.
        """
        spans = _find_stars(self.parts, path)
        if spans is not None:
            return tuple(path[start:end] for start, end in spans)
        if b"%" not in path and "%" not in self.text:
            return None
        spans = _find_stars(self._decoded, _decode_within_segments(path))
        if spans is None:
            return None
        units = _ESCAPE_OR_BYTE.findall(path)
        return tuple(b"".join(units[start:end]) for start, end in spans)

    def list_spellings(self) -> list[list[bytes]]:
        """Return the literal parts as written, decoded, and with repeated slashes merged."""
        decoded = [_decode(part) for part in self.parts]
        merged = [_SEPARATORS.sub(b"/", part) for part in decoded]
        # `*%2F*` and `*//*` describe a spelling. Normalized, they would match every path.
        derived = [parts for parts in (decoded, merged) if b"".join(parts).strip(b"/")]
        return [self.parts, *derived]

    def encode_as_client(self) -> list[bytes]:
        """Return the literal parts as browsers send them: `%7E` as `~`, escapes in upper case."""

        def respell(match: re.Match[bytes]) -> bytes:
            return quote_from_bytes(_decode(match[0]), safe="").encode("ascii")

        return [_ESCAPED.sub(respell, part) for part in self.parts]


class PathSet:
    """Patterns of one rule."""

    __slots__ = ("_as_sent", "_folded", "_spellings", "is_any", "patterns")

    def __init__(self, texts: Iterable[str]) -> None:
        self.patterns = tuple(PathPattern(text) for text in texts)
        self.is_any = any(pattern.text in _ANY_PATH for pattern in self.patterns)
        spellings = (parts for pattern in self.patterns for parts in pattern.list_spellings())
        self._spellings = [list(parts) for parts in dict.fromkeys(map(tuple, spellings))]
        self._folded = [[part.lower() for part in parts] for parts in self._spellings]
        self._as_sent = [pattern.encode_as_client() for pattern in self.patterns]

    @property
    def engine_patterns(self) -> list[bytes]:
        """Every spelling that `protects` compares; the engine must leave all of them to Python."""
        return [b"*".join(parts) for parts in self._folded]

    def protects(self, path: bytes) -> bool:
        """For rules that keep people out: whether one reading of the path matches, without case.

        A path with a `..` segment in any spelling always matches. Which segment it removes depends
        on how the origin treats `%2F`, a backslash, `;` and `//`, so it can lead anywhere.
        """
        if self.is_any or not self.patterns:
            return self.is_any
        if _count_parents(path):
            return True
        readings = {*_readings(path), _file_path(path)}
        return _matches_any(self._folded, *(reading.lower() for reading in readings))

    def guards(self, path: bytes, normal: bytes) -> bool:
        """For rules that shorten or take away: whether one spelling of the path matches."""
        return self.is_any or _matches_any(self._spellings, *{path, normal, _file_path(path)})

    def covers(self, path: bytes, normal: bytes) -> bool:
        """For rules that let more be stored: whether the path matches and has one reading."""
        if self.is_any:
            return True
        is_match = _matches_any(self._as_sent, _upper_escapes(path)) or any(
            _find_stars(pattern.parts, path) is not None for pattern in self.patterns
        )
        return is_match and is_straight(path, normal)


def fill_target(template: str, stars: tuple[bytes, ...], query: bytes) -> bytes:
    """The template with `$1` to `$9` replaced by what the stars stood for, and the query behind it.

    A path stays a path: `//evil.example` would be another host to a browser, and so would `/\\`.
    A capture in the template's query is escaped, so that it cannot add a parameter.

    Args:
        query: with its question mark, or nothing.
    """
    path, mark, own_query = template.encode("ascii").partition(b"?")
    filled = _substitute(path, stars)
    if filled.startswith((b"//", b"/\\")):
        filled = b"/" + filled.lstrip(b"/\\")
    if not mark:
        return filled + query
    escaped = [_QUERY_DELIMITER.sub(lambda match: b"%%%02X" % match[0][0], star) for star in stars]
    return filled + mark + _substitute(own_query, escaped) + query.replace(b"?", b"&", 1)


def is_traversal(template: str, stars: tuple[bytes, ...]) -> bool:
    """Whether the captures add a `..` segment to the template, however a server decodes it.

    The check runs on the result, because a capture can complete a segment: `/img*` captures `..`
    from `/img..`. A parameter value in the template's query counts as a path of its own.
    """
    path, mark, query = template.encode("ascii").partition(b"?")
    text = path + mark + query.replace(b"=", b"/").replace(b"&", b"/")
    return _count_parents(_substitute(text, stars)) > _count_parents(text)


@lru_cache(maxsize=32)
def _count_parents(text: bytes) -> int:
    for _ in range(DECODINGS_MAX):
        text = _decode(text)
    return len(_PARENT.findall(text))


def _substitute(template: bytes, stars: Sequence[bytes]) -> bytes:
    def put(match: re.Match[bytes]) -> bytes:
        index = int(match[1]) - 1
        return stars[index] if index < len(stars) else b""

    return _REFERENCE.sub(put, template)


def is_status(ranges: tuple[StatusRange, ...], status: int) -> bool:
    """Whether a status is in one of the ranges."""
    return any(item.low <= status <= item.high for item in ranges)


class NetworkSet:
    """Client networks of one rule."""

    __slots__ = ("_networks",)

    def __init__(self, networks: Iterable[Network]) -> None:
        # The leading bits of each network, by IP version and number of host bits.
        self._networks: dict[tuple[int, int], set[int]] = {}
        for network in networks:
            host_bits = network.max_prefixlen - network.prefixlen
            prefixes = self._networks.setdefault((network.version, host_bits), set())
            prefixes.add(int(network.network_address) >> host_bits)

    def __bool__(self) -> bool:
        return bool(self._networks)

    def __contains__(self, address: object) -> bool:
        if not self._networks or not isinstance(address, str):
            return False
        numeric = ipaddress.ip_address(address)
        if isinstance(numeric, ipaddress.IPv6Address) and numeric.ipv4_mapped is not None:
            numeric = numeric.ipv4_mapped
        return any(
            version == numeric.version and int(numeric) >> host_bits in prefixes
            for (version, host_bits), prefixes in self._networks.items()
        )


def has_cookie(fields: Headers, names: Container[bytes]) -> bool:
    """Whether a request has a cookie with one of the names."""
    return any(name in names for name, _ in parse_cookies(fields))
