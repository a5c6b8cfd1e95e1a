"""`Headers`, an ordered, immutable list of HTTP header names and values, and syntax helpers.

Headers keep their order and their duplicates. A dictionary would hide the duplicates that a cache
must detect (RFC 9111 section 4.2.1).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from neuro.errors import InvalidHeaderError

Header = tuple[bytes, bytes]

_TOKEN: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
# VCHAR, obs-text, SP and HTAB, no blank at either end (RFC 9110 section 5.5).
_VALUE: Final = re.compile(
    rb"(?:[\x21-\x7e\x80-\xff](?:[\x20-\x7e\x80-\xff\t]*[\x21-\x7e\x80-\xff])?)?"
)
_BLANK: Final = b" \t"


def _excerpt(data: bytes) -> str:
    return data[:64].decode("latin-1")


def is_token(value: bytes) -> bool:
    """Whether the bytes are one token. Source: RFC 9110 section 5.6.2."""
    return _TOKEN.fullmatch(value) is not None


def split_list(value: bytes) -> list[bytes]:
    """Return the nonempty, trimmed members of a comma-separated list. Quoted commas are kept.

    A quote that never ends takes the rest of the value into its member.
    Source: RFC 9110 sections 5.6.1 and 5.6.4.
    """
    if b'"' not in value:
        return [member for part in value.split(b",") if (member := part.strip(_BLANK))]
    members: list[bytes] = []
    start = 0
    in_quotes = False
    index = 0
    while index < len(value):
        octet = value[index]
        if in_quotes:
            if octet == ord("\\"):
                index += 1
            elif octet == ord('"'):
                in_quotes = False
        elif octet == ord('"'):
            in_quotes = True
        elif octet == ord(","):
            members.append(value[start:index].strip(_BLANK))
            start = index + 1
        index += 1
    members.append(value[start:].strip(_BLANK))
    return [member for member in members if member]


class Headers:
    """Immutable list of headers. Names keep their spelling and compare case-insensitively."""

    __slots__ = ("_lines", "_lowered")

    def __init__(self, lines: Iterable[Header] = ()) -> None:
        self._lines: tuple[Header, ...] = tuple(lines)
        self._lowered: tuple[bytes, ...] = tuple([line[0].lower() for line in self._lines])

    @classmethod
    def checked(cls, lines: Iterable[Header]) -> Headers:
        """Build from lines, validating that each name is a token and each value is legal.

        Raises:
            InvalidHeaderError: A line violates RFC 9110 section 5.
        """
        headers = lines if isinstance(lines, Headers) else cls(lines)
        for name, value in headers._lines:
            if _TOKEN.fullmatch(name) is None:
                raise InvalidHeaderError("header name is not a valid token", name=_excerpt(name))
            if _VALUE.fullmatch(value) is None:
                raise InvalidHeaderError(
                    "header value contains forbidden bytes",
                    name=_excerpt(name),
                    value=_excerpt(value),
                )
        return headers

    @classmethod
    def from_bytes(cls, block: bytes) -> Headers:
        """Parse "Name: value CRLF" lines. Folding, a bare LF and a space before ":" are errors.

        Raises:
            InvalidHeaderError: The block is not made of such lines.
        """
        if not block:
            return cls()
        if not block.endswith(b"\r\n"):
            raise InvalidHeaderError(
                "header block does not end with CRLF", value=_excerpt(block[-32:])
            )
        lines: list[Header] = []
        for line in block[:-2].split(b"\r\n"):
            name, colon, value = line.partition(b":")
            if not colon:
                raise InvalidHeaderError("header line has no colon", value=_excerpt(line))
            lines.append((name, value.strip(_BLANK)))
        return cls.checked(lines)

    def to_bytes(self) -> bytes:
        """Return the lines as "Name: value CRLF", ready for a message head."""
        return b"\r\n".join([*map(b": ".join, self._lines), b""])

    def __iter__(self) -> Iterator[Header]:
        return iter(self._lines)

    def __len__(self) -> int:
        return len(self._lines)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, bytes) and name.lower() in self._lowered

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Headers) and self._lines == other._lines

    def __hash__(self) -> int:
        return hash(self._lines)

    def __repr__(self) -> str:
        return f"Headers({list(self._lines)!r})"

    def get(self, name: bytes) -> bytes | None:
        """Return the value of the first line of this name, or None."""
        lowered = name.lower()
        if lowered not in self._lowered:
            return None
        return self._lines[self._lowered.index(lowered)][1]

    def get_all(self, name: bytes) -> list[bytes]:
        """Return the values of all lines of this name, in order."""
        lowered = name.lower()
        if lowered not in self._lowered:  # The common case, and much faster than a scan.
            return []
        return [
            line[1]
            for line, known in zip(self._lines, self._lowered, strict=True)
            if known == lowered
        ]

    def get_single(self, name: bytes) -> bytes | None:
        """Return the value if exactly one line has this name, and otherwise None."""
        lowered = name.lower()
        if self._lowered.count(lowered) != 1:
            return None
        return self._lines[self._lowered.index(lowered)][1]

    def combined(self, name: bytes) -> bytes | None:
        """Return all values of this name joined by ", ", or None (RFC 9110 section 5.3)."""
        values = self.get_all(name)
        return b", ".join(values) if values else None

    def list_members(self, name: bytes) -> list[bytes]:
        """Return the members of a list header across all its lines (RFC 9110 section 5.6.1)."""
        return [member for value in self.get_all(name) for member in split_list(value)]

    def names(self) -> tuple[bytes, ...]:
        """Return the lowercase name of every line, in order."""
        return self._lowered

    def without(self, *names: bytes) -> Headers:
        """Return a copy without the lines of the given names."""
        lowered_names = {name.lower() for name in names}
        return self.only(set(self._lowered) - lowered_names)

    def only(self, lowered_names: frozenset[bytes] | set[bytes]) -> Headers:
        """Return the lines of the given names, which must be lowercase."""
        return Headers(
            line
            for line, known in zip(self._lines, self._lowered, strict=True)
            if known in lowered_names
        )

    def replace(self, name: bytes, value: bytes) -> Headers:
        """Return a copy with exactly one line of this name, at its first position or at the end."""
        lowered = name.lower()
        if lowered not in self._lowered:
            return self.append(name, value)
        first = self._lowered.index(lowered)
        return Headers(
            (name, value) if index == first else line
            for index, line in enumerate(self._lines)
            if index == first or self._lowered[index] != lowered
        )

    def append(self, name: bytes, value: bytes) -> Headers:
        """Return a copy with one line appended."""
        return self.extend([(name, value)])

    def extend(self, lines: Iterable[Header]) -> Headers:
        """Return a copy with these lines appended."""
        return Headers((*self._lines, *lines))
