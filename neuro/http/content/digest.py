"""Digest fields: whether the content that arrived is the content that its sender meant.

Owns RFC 9530 as a recipient that stores. Never computes a digest that nobody stated: it costs more
than the rest of a miss. Only the algorithms that the registry calls active count.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from neuro.native import call_caching_rule

if TYPE_CHECKING:
    from neuro.http.headers import Headers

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
    """Return the strongest digest that a response states for its content, if any."""
    found = call_caching_rule("find_digest", status, fields)
    return None if found is None else BodyDigest(*found)
