"""Fields that the operator removes or sets, in requests to the origin or in its responses.

Owns which edits are for a path, and their order. Never: which names may be edited at all
(neuro.config.sites.rules).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.config.sites.rules import RESERVED_HEADERS
from neuro.http.proxying.cookie_header_wildcards import NamePatterns
from neuro.rules.matchers import PathSet, normal_path

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from neuro.config.sites.rules import HeaderRule
    from neuro.http.headers import Headers

_CACHE_FIELDS: Final = frozenset(
    (b"cache-control", b"cdn-cache-control", b"surrogate-control", b"expires", b"last-modified")
)
# What a client says to this cache, whatever the origin is told.
_FOR_THIS_CACHE: Final = frozenset(
    (
        *(b"cache-control", b"if-match", b"if-modified-since", b"if-none-match", b"if-range"),
        *(b"if-unmodified-since", b"pragma", b"range"),
    )
)
_RESERVED: Final = frozenset(name.encode("ascii") for name in RESERVED_HEADERS)
# Without these, a partial, compressed or negotiated body would pass as the plain response.
_REMOVED_ONLY_BY_NAME: Final = frozenset((b"content-encoding", b"content-range", b"vary"))


class _Edit:
    def __init__(self, config: HeaderRule) -> None:
        self.paths = PathSet(config.path)
        self.lines = [
            (name.encode("ascii"), value.strip().encode("ascii")) for name, value in config.set
        ]
        self.set_names = frozenset(name.lower() for name, _ in self.lines)
        self.remove_patterns = [name.lower().encode("ascii") for name in config.remove]
        self._removed = NamePatterns(self.remove_patterns)

    def removes(self, name: bytes) -> bool:
        """Whether the header with this lower-case name is removed. No pattern removes `Host`,
        framing or the other reserved headers."""
        if name in _REMOVED_ONLY_BY_NAME:
            return name in self.remove_patterns
        return name in self._removed and name not in _RESERVED


class Edits:
    """The edits of requests, or of responses, in the order of the configuration."""

    def __init__(self, configs: tuple[HeaderRule, ...]) -> None:
        self._edits = [_Edit(config) for config in configs]

    def __bool__(self) -> bool:
        return bool(self._edits)

    @property
    def patterns(self) -> list[bytes]:
        """The lower-case names and patterns that are removed or set for some path."""
        return [name for edit in self._edits for name in (*edit.remove_patterns, *edit.set_names)]

    @staticmethod
    def have_changed_lifetime(told: Headers, edited: Headers) -> bool:
        """Whether the edits of a response say something else about how long it lives."""
        return told.only(_CACHE_FIELDS) != edited.only(_CACHE_FIELDS)

    def takes_away(self, name: bytes) -> bool:
        """Whether a field of that lower-case name stays behind on every path."""
        return any(edit.paths.is_any and edit.removes(name) for edit in self._edits)

    def strip(self, fields: Headers, path: bytes, kept: Container[bytes]) -> Headers:
        """A request without the fields that the edits would remove or replace.

        Args:
            kept: lower-case names that this cache has to know nevertheless.
        """
        edited: set[bytes] = set()
        for edit in self._find(path, normal_path(path)):
            edited.update(edit.set_names, filter(edit.removes, fields.names()))
        return fields.without_set({name for name in edited - _FOR_THIS_CACHE if name not in kept})

    def apply(self, fields: Headers, path: bytes, normal: bytes) -> Headers:
        """The fields after the edits."""
        for edit in self._find(path, normal):
            fields = fields.without_set(set(filter(edit.removes, fields.names())))
            for name, value in edit.lines:
                fields = fields.replace(name, value)
        return fields

    def _find(self, path: bytes, normal: bytes) -> Iterator[_Edit]:
        for edit in self._edits:
            # An edit that may let more be stored must not be led astray by an odd spelling.
            widens = not edit.set_names.isdisjoint(_CACHE_FIELDS)
            if (edit.paths.covers if widens else edit.paths.guards)(path, normal):
                yield edit
