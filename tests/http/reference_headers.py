"""Pure-Python reference implementation of `_core/headers.pyx`, used only as a test oracle."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from neuro.errors import InvalidHeaderError

FieldLine = tuple[bytes, bytes]

_TOKEN: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
# VCHAR, obs-text, SP and HTAB, no blank at either end (RFC 9110 section 5.5).
_VALUE: Final = re.compile(
    rb"(?:[\x21-\x7e\x80-\xff](?:[\x20-\x7e\x80-\xff\t]*[\x21-\x7e\x80-\xff])?)?"
)
_BLANK: Final = b" \t"
# One line with optional whitespace around its value, and a block of such lines. C parses both in
# one pass.
_LINE: Final = re.compile(
    rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):[ \t]*"
    rb"((?:[\x21-\x7e\x80-\xff](?:[\x20-\x7e\x80-\xff\t]*[\x21-\x7e\x80-\xff])?)?)[ \t]*\r\n"
)
_BLOCK: Final = re.compile(rb"(?>(?:[!#$%&'*+\-.^_`|~0-9A-Za-z]++:[\x20-\x7e\x80-\xff\t]*+\r\n)*)")


def _shown(culprit: bytes) -> str:
    return culprit[:64].decode("latin-1")


def is_token(value: bytes) -> bool:
    """Whether the bytes are one token. Source: RFC 9110 section 5.6.2."""
    return _TOKEN.fullmatch(value) is not None


def split_list(value: bytes) -> list[bytes]:
    """The members of a comma list, trimmed, without empty ones; commas in quotes do not split.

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
            if octet == 0x5C:
                index += 1
            elif octet == 0x22:
                in_quotes = False
        elif octet == 0x22:
            in_quotes = True
        elif octet == 0x2C:
            members.append(value[start:index].strip(_BLANK))
            start = index + 1
        index += 1
    members.append(value[start:].strip(_BLANK))
    return [member for member in members if member]


class PureHeaders:
    """Immutable list of headers. Names keep their spelling and compare case-insensitively."""

    __slots__ = ("_lines", "_lowered")

    def __init__(self, lines: Iterable[FieldLine] = ()) -> None:
        self._lines: tuple[FieldLine, ...] = tuple(lines)
        self._lowered: tuple[bytes, ...] = tuple([line[0].lower() for line in self._lines])

    @classmethod
    def _of(cls, lines: tuple[FieldLine, ...], lowered: tuple[bytes, ...]) -> PureHeaders:
        """Build from lines whose lowercase names are already known."""
        headers = cls.__new__(cls)
        headers._lines = lines
        headers._lowered = lowered
        return headers

    @classmethod
    def checked(cls, lines: Iterable[FieldLine]) -> PureHeaders:
        """Build from lines, validating that each name is a token and each value is legal.

        Raises:
            InvalidHeaderError: A line violates RFC 9110 section 5.
        """
        headers = cls(lines)
        for name, value in headers._lines:
            if _TOKEN.fullmatch(name) is None:
                raise InvalidHeaderError("header name is not a valid token", name=_shown(name))
            if _VALUE.fullmatch(value) is None:
                raise InvalidHeaderError(
                    "header value contains forbidden bytes", name=_shown(name), value=_shown(value)
                )
        return headers

    @classmethod
    def from_bytes(cls, block: bytes) -> PureHeaders:
        """Parses "Name: value CRLF" lines, strictly: no folding, no bare LF, no blank before ":".

        Raises:
            InvalidHeaderError: the block is not made of such lines.
        """
        if _BLOCK.fullmatch(block) is not None:
            return cls(_LINE.findall(block))
        if not block.endswith(b"\r\n"):
            raise InvalidHeaderError(
                "header block does not end with CRLF", value=_shown(block[-32:])
            )
        lines: list[FieldLine] = []
        for line in block[:-2].split(b"\r\n"):
            name, colon, value = line.partition(b":")
            if not colon:
                raise InvalidHeaderError("header line has no colon", value=_shown(line))
            lines.append((name, value.strip(_BLANK)))
        return cls.checked(lines)

    def to_bytes(self) -> bytes:
        """The lines as "Name: value CRLF", ready for a message head."""
        return b"".join([b"%b: %b\r\n" % line for line in self._lines])

    def __iter__(self) -> Iterator[FieldLine]:
        return iter(self._lines)

    def __len__(self) -> int:
        return len(self._lines)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, bytes) and name.lower() in self._lowered

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PureHeaders) and self._lines == other._lines

    def __hash__(self) -> int:
        return hash(self._lines)

    def __repr__(self) -> str:
        return f"Headers({list(self._lines)!r})"

    def get(self, name: bytes) -> bytes | None:
        """The value of the first line of this name, or None."""
        lowered = name.lower()
        if lowered not in self._lowered:
            return None
        return self._lines[self._lowered.index(lowered)][1]

    def get_all(self, name: bytes) -> list[bytes]:
        """The values of all lines of this name, in order."""
        lowered = name.lower()
        if lowered not in self._lowered:  # The common case, and much faster than a scan.
            return []
        return [
            line[1]
            for line, known in zip(self._lines, self._lowered, strict=True)
            if known == lowered
        ]

    def get_single(self, name: bytes) -> bytes | None:
        """The value when exactly one line has this name; None for none and for several."""
        lowered = name.lower()
        if self._lowered.count(lowered) != 1:
            return None
        return self._lines[self._lowered.index(lowered)][1]

    def combined(self, name: bytes) -> bytes | None:
        """All values of this name joined by ", ", or None. Source: RFC 9110 section 5.3."""
        values = self.get_all(name)
        return b", ".join(values) if values else None

    def list_members(self, name: bytes) -> list[bytes]:
        """Return the members of a list header across all its lines (RFC 9110 section 5.6.1)."""
        return [member for value in self.get_all(name) for member in split_list(value)]

    def names(self) -> tuple[bytes, ...]:
        """The lower-case name of every line, in order."""
        return self._lowered

    def without(self, *names: bytes) -> PureHeaders:
        """Return a copy without the lines of the given names."""
        lowered_names = {name.lower() for name in names}
        if lowered_names.isdisjoint(self._lowered):
            return self
        kept = [
            (line, known)
            for line, known in zip(self._lines, self._lowered, strict=True)
            if known not in lowered_names
        ]
        return self._of(tuple([pair[0] for pair in kept]), tuple([pair[1] for pair in kept]))

    def has_any(self, lowered_names: frozenset[bytes] | set[bytes]) -> bool:
        """Whether a line has one of the names, which are lower case already."""
        return not lowered_names.isdisjoint(self._lowered)

    def only(self, lowered_names: frozenset[bytes] | set[bytes]) -> PureHeaders:
        """The lines of the given names, which are lower case already."""
        return PureHeaders(
            line
            for line, known in zip(self._lines, self._lowered, strict=True)
            if known in lowered_names
        )

    def replace(self, name: bytes, value: bytes) -> PureHeaders:
        """Return a copy with exactly one line of this name, at its first position or at the end."""
        lowered = name.lower()
        if lowered not in self._lowered:
            return self.append(name, value)
        first = self._lowered.index(lowered)
        return PureHeaders(
            (name, value) if index == first else line
            for index, line in enumerate(self._lines)
            if index == first or self._lowered[index] != lowered
        )

    def append(self, name: bytes, value: bytes) -> PureHeaders:
        """Return a copy with one line appended."""
        return self._of((*self._lines, (name, value)), (*self._lowered, name.lower()))

    def extend(self, lines: Iterable[FieldLine]) -> PureHeaders:
        """Return a copy with these lines appended."""
        more = tuple(lines)
        lowered = [line[0].lower() for line in more]
        return self._of((*self._lines, *more), (*self._lowered, *lowered))
