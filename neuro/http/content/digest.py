"""Digest fields: whether the content that arrived is the content that its sender meant.

Owns RFC 9530 as a recipient that stores. Never computes a digest that nobody stated: it costs more
than the rest of a miss. Only the algorithms that the registry calls active count.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from neuro.errors import HttpSyntaxError
from neuro.http import structured_fields

if TYPE_CHECKING:
    from neuro.http.headers import Headers

# Of several stated digests the strongest is checked. Source: RFC 9530 section 5.
_ALGORITHMS: Final = ("sha-512", "sha-256")

OF_WHOLE_CONTENT: Final = (b"content-digest", b"content-md5")
"""These speak of the content of one message; a part has others. Source: RFC 9530 section 2."""


class BodyDigest:
    """One stated digest, and the body as it arrives."""

    __slots__ = ("_hash", "_stated", "algorithm")

    def __init__(self, algorithm: str, stated: bytes) -> None:
        self.algorithm = algorithm
        self._stated = stated
        self._hash = hashlib.new(algorithm.replace("-", ""))

    def update(self, data: bytes) -> None:
        """Takes the next bytes of the content."""
        self._hash.update(data)

    @property
    def holds(self) -> bool:
        """Whether the content so far is what was stated."""
        return self._hash.digest() == self._stated


def stated_digest(status: int, fields: Headers) -> BodyDigest | None:
    """The digest to check a response's content against; None: none is stated, or none we know.

    Content-Digest speaks of the content of this message. Repr-Digest speaks of the selected
    representation, which is the content of a 200 to GET and not of a 206.
    Source: RFC 9530 sections 2 and 3.
    """
    names = (b"content-digest",) if status == 206 else (b"content-digest", b"repr-digest")
    for name in names:
        value = fields.combined(name)
        if value is None:
            continue
        try:
            members = structured_fields.parse_dictionary(value)
        except HttpSyntaxError:
            continue
        for algorithm in _ALGORITHMS:
            member = members.get(algorithm)
            if isinstance(member, structured_fields.Item) and isinstance(member.value, bytes):
                return BodyDigest(algorithm, member.value)
    return None
