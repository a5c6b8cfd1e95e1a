"""Purge selectors, the serialized purge message, and matching against cached objects.

A purge is one message in an ordered log, either a local file or the replicated log. Selectors are
compared byte for byte; there is no pattern language. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgpack

from neuro.abi.constants import PURGE_RULE
from neuro.engine.cache.key import KEY_BYTES_MAX, SITE_PREFIX, SITE_PREFIXES, all_keys, both_schemes
from neuro.engine.http.caching import TAG_BYTES_MAX, is_tag
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Iterable

MESSAGE_VERSION: Final = 1
SELECTORS_MAX: Final = 1_000
MESSAGE_BYTES_MAX: Final = 1_000_000
INVALIDATION_ACTOR: Final = "unsafe request"
"""The requester of the purges that repeat a node's invalidations on the other nodes."""
ANNOUNCEMENT_ACTOR: Final = "X-Cache-Invalidate"
"""The requester of the purges that an origin has named in this response header."""
_REPLACEMENT_ACTOR: Final = "page replaced on node "
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_RULE: Final = PURGE_RULE.select("offset", "length", "parent", "hard", "soft")
_GENERATION_HALF: Final = 1 << 31


class PurgePosition(NamedTuple):
    """A position in a cluster's purge log. The default is that of a node that has followed none."""

    identity: bytes = bytes(16)
    """ID of the log."""
    sequence: int = 0
    digest: bytes = bytes(16)
    """Hash of the purge with this number, because a restored log reuses its numbers."""


class PurgeInvalid(NeuroCacheError):
    """A purge request or message is invalid. Nothing was purged."""

    code = "purge_invalid"


class SelectorKind(StrEnum):
    """The type of a purge selector: exact URL, URL prefix, host, tag or everything."""

    URL = "url"
    PREFIX = "prefix"
    HOST = "host"
    TAG = "tag"
    ALL = "all"


@dataclass(frozen=True, slots=True)
class Selector:
    """One criterion that selects cached objects for a purge. Create it with `parse_selector`.

    Depending on `kind`, `text` is a primary key or key prefix (both with the `http` scheme), an
    authority, a tag, or empty.
    """

    kind: SelectorKind
    text: bytes

    def matches(self, primary_key: bytes, tags: tuple[bytes, ...]) -> bool:
        """Whether this selector matches a cached response with the given primary key and tags."""
        if self.kind is SelectorKind.URL:
            return primary_key in self.urls()
        if self.kind is SelectorKind.TAG:
            return self.text in tags
        return primary_key.startswith(self.prefixes())

    def urls(self) -> tuple[bytes, ...]:
        """Return the exact primary keys that a URL selector matches; empty for other kinds."""
        return all_keys(self.text) if self.kind is SelectorKind.URL else ()

    def prefixes(self) -> tuple[bytes, ...]:
        """Return the primary key prefixes that this selector matches; empty for a URL or tag."""
        if self.kind is SelectorKind.ALL:
            return SITE_PREFIXES
        if self.kind is SelectorKind.HOST:
            # A host without a port matches every port.
            ends = (b"/", b"?") if _has_port(self.text) else (b"/", b"?", b":")
            return tuple(prefix + self.text + end for prefix in SITE_PREFIXES for end in ends)
        return both_schemes(self.text) if self.kind is SelectorKind.PREFIX else ()


def make_replacement_actor(exempt_node: int) -> str:
    """Return the requester of a purge that `exempt_node` skips, because its copy is current."""
    return f"{_REPLACEMENT_ACTOR}{exempt_node}"


def find_exempt_node(actor: str) -> int | None:
    """Return the node that a requester from `make_replacement_actor` names, or else None."""
    number = actor.removeprefix(_REPLACEMENT_ACTOR)
    return int(number) if number != actor and number.isdecimal() else None


def parse_selector(kind: str, text: str) -> Selector:
    """Parse and normalize a purge selector from operator input.

    Raises:
        PurgeInvalid: `kind` is unknown, or `text` is not valid for it.
    """
    try:
        parsed = SelectorKind(kind)
    except ValueError as error:
        kinds = ", ".join(member.value for member in SelectorKind)
        raise PurgeInvalid(f"unknown purge type `{kind[:80]}`: expected one of {kinds}") from error
    if parsed is SelectorKind.ALL:
        return Selector(parsed, b"")
    if not text.isascii() or not text.isprintable() or " " in text or not text:
        raise PurgeInvalid(
            f"invalid {kind} `{text[:80]}`: expected visible ASCII characters; percent-encode all "
            "others"
        )
    if parsed is SelectorKind.TAG:
        if not is_tag(text.encode("ascii")):
            raise PurgeInvalid(
                f"invalid tag `{text[:80]}`: expected at most {TAG_BYTES_MAX} characters and no "
                "comma"
            )
        return Selector(parsed, text.encode("ascii"))
    if parsed is SelectorKind.HOST:
        return Selector(parsed, _authority(text, f"//{text}", is_bare=True))
    return Selector(parsed, _site_key(text))


def _site_key(url: str) -> bytes:
    """Convert a URL to a primary key, normalizing only its scheme and authority."""
    scheme, separator, rest = url.partition("://")
    if not separator or scheme.lower() not in _DEFAULT_PORTS:
        raise PurgeInvalid(f"invalid URL `{url[:80]}`: it must start with `http://` or `https://`")
    end = min((at for at in (rest.find("/"), rest.find("?")) if at >= 0), default=len(rest))
    target = rest[end:].partition("#")[0]
    if not target.startswith("/"):
        target = "/" + target
    authority = _authority(url, f"{scheme.lower()}://{rest[:end]}", is_bare=False)
    key = SITE_PREFIX + authority + target.encode("ascii")
    if len(key) > KEY_BYTES_MAX:
        raise PurgeInvalid(
            f"URL too long: its cache key has {len(key)} bytes, the limit is {KEY_BYTES_MAX}"
        )
    return key


def _authority(written: str, url: str, *, is_bare: bool) -> bytes:
    """Return a URL's authority in lowercase, without a trailing dot or the default port.

    Source: docs/development/decisions/0010.
    """
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise PurgeInvalid(f"missing or invalid host in `{written[:80]}`") from error
    if not host or parts.username is not None or (is_bare and (parts.path or parts.query)):
        raise PurgeInvalid(f"missing or invalid host in `{written[:80]}`")
    host = host.rstrip(".")
    text = f"[{host}]" if ":" in host else host
    if port is not None and port != _DEFAULT_PORTS.get(parts.scheme or "http"):
        text = f"{text}:{port}"
    return text.encode("ascii")


def _has_port(authority: bytes) -> bool:
    return b":" in authority.rpartition(b"]")[2]


@dataclass(frozen=True, slots=True)
class Purge:
    """One purge: a set of selectors that are applied together.

    A hard purge removes the matching objects, and a soft purge marks them stale. `sequence` orders
    purges, starting at 1. `at_s` is the Unix time of the request, and `actor` identifies the
    requester for the audit log.
    """

    sequence: int
    at_s: int
    is_soft: bool
    actor: str
    selectors: tuple[Selector, ...]

    def matches(self, primary_key: bytes, tags: tuple[bytes, ...]) -> bool:
        """Whether any selector matches a cached response with the given primary key and tags."""
        return any(selector.matches(primary_key, tags) for selector in self.selectors)

    def to_bytes(self) -> bytes:
        """Encode the purge as a msgpack message for the purge log.

        Raises:
            PurgeInvalid: The message would exceed `MESSAGE_BYTES_MAX`.
        """
        packed: bytes = msgpack.packb(
            [
                MESSAGE_VERSION,
                self.sequence,
                self.at_s,
                self.is_soft,
                self.actor,
                [[selector.kind.value, selector.text] for selector in self.selectors],
            ],
            use_bin_type=True,
        )
        # Each log assigns its own sequence number, which can take up to 9 bytes.
        if len(packed) - len(msgpack.packb(self.sequence)) > MESSAGE_BYTES_MAX - 9:
            raise PurgeInvalid(
                f"purge too large: the limit is {MESSAGE_BYTES_MAX} bytes; split it into several "
                "requests"
            )
        return packed

    @classmethod
    def from_bytes(cls, data: bytes) -> Purge:
        """Decode a purge from its msgpack message.

        Raises:
            PurgeInvalid: The message is corrupt or has another version.
        """
        try:
            values = msgpack.unpackb(
                data, raw=False, max_array_len=SELECTORS_MAX, max_map_len=0, max_ext_len=0
            )
        except (ValueError, TypeError, msgpack.UnpackException, RecursionError) as error:
            raise PurgeInvalid("invalid purge message: not valid msgpack") from error
        if not isinstance(values, list) or len(values) != len(_TYPES) or values[0] != _VERSION:
            raise PurgeInvalid(f"invalid purge message: expected format version {_VERSION}")
        for value, kind in zip(values, _TYPES, strict=True):
            if type(value) is not kind:
                raise PurgeInvalid(
                    f"invalid purge message: expected {kind.__name__}, got {type(value).__name__}"
                )
        return cls(values[1], values[2], values[3], values[4], _read_selectors(values[5]))


_VERSION: Final = MESSAGE_VERSION
_TYPES: Final = (int, int, int, bool, str, list)


def _read_selectors(values: list[Any]) -> tuple[Selector, ...]:
    selectors = []
    for value in values:
        if not isinstance(value, list) or len(value) != 2 or not isinstance(value[1], bytes):
            raise PurgeInvalid("invalid purge message: malformed selector")
        try:
            selectors.append(Selector(SelectorKind(value[0]), value[1]))
        except ValueError as error:
            raise PurgeInvalid("invalid purge message: unknown selector type") from error
    return tuple(selectors)


# -- The slab's representation of purges: sorted rules that point into one text buffer.


@dataclass(frozen=True, slots=True)
class PackedRules:
    """Purge rules encoded for the slab's `purge_enforce` and `purge_sweep`. Empty rules match
    nothing.
    """

    text: bytes
    rules: bytes
    counts: tuple[int, int, int]
    wall_s: int


def pack_rules(purges: Iterable[tuple[Purge, int]]) -> PackedRules:
    """Encode purges as the sorted key, prefix and tag rules that the slab matches objects against.

    Args:
        purges: Each purge with the newest object generation that it applies to.
    """
    keys: dict[bytes, list[int]] = {}
    prefixes: dict[bytes, list[int]] = {}
    tags: dict[bytes, list[int]] = {}
    wall_s = 0
    for purge, generation in purges:
        wall_s = max(wall_s, purge.at_s)
        for selector in purge.selectors:
            if selector.kind is SelectorKind.TAG:
                _add_rule(tags, selector.text, generation, is_soft=purge.is_soft)
            for key in selector.urls():
                _add_rule(keys, key, generation, is_soft=purge.is_soft)
            for prefix in selector.prefixes():
                _add_rule(prefixes, prefix, generation, is_soft=purge.is_soft)
    text = bytearray()
    rules = bytearray()
    for table in (keys, prefixes, tags):
        ordered = sorted(table)
        parents = _parents(ordered) if table is prefixes else [0] * len(ordered)
        for entry, parent in zip(ordered, parents, strict=True):
            rules += _RULE.pack(len(text), len(entry), parent, *table[entry])
            text += entry
    return PackedRules(bytes(text), bytes(rules), (len(keys), len(prefixes), len(tags)), wall_s)


def _add_rule(
    table: dict[bytes, list[int]], text: bytes, generation: int, *, is_soft: bool
) -> None:
    generations = table.setdefault(text, [0, 0])
    if _is_later(generation, generations[is_soft]):
        generations[is_soft] = generation


def _is_later(generation: int, other: int) -> bool:
    """Whether `generation` is newer than `other`, in wrapping 32-bit arithmetic; 0 means none."""
    return other == 0 or 0 < (generation - other) % (1 << 32) < _GENERATION_HALF


def _parents(ordered: list[bytes]) -> list[int]:
    """Return for each sorted entry the 1-based index of its longest proper prefix, or 0 if none."""
    parents: list[int] = []
    open_positions: list[int] = []
    for text in ordered:
        while open_positions and not text.startswith(ordered[open_positions[-1] - 1]):
            open_positions.pop()
        parents.append(open_positions[-1] if open_positions else 0)
        open_positions.append(len(parents))
    return parents
