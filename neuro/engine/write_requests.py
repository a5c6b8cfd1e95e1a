"""The engine's query about a request that may have edited a site with background checks.

zig/src/fetch/learning/write_requests.zig sends it, within rate limits, if the status is below 400:

- for an unsafe request with a session cookie or `Authorization`;
- for an anonymous one to an edit path, but without `is_edit_path`;
- for a session's GET to an edit path, if it has a CSRF token and is redirected like a form;
- for any unsafe request whose response has `X-Cache-Invalidate: /*`.

The client gets its response after the reply, or after 8 seconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.engine.abi_constants import PackedReader

if TYPE_CHECKING:
    from neuro.engine.queries import Query

TOPIC: Final = "write"


@dataclass(frozen=True, slots=True)
class WriteRequest:
    """A possible edit, and the form of the origin's response to it."""

    method: bytes
    target: bytes
    status: int
    location: bytes
    """The response's `Location`, or empty."""
    header_names: int
    """A 64-bit hash of the set of response header names, which is the same on all nodes."""
    is_edit_path: bool
    is_announced: bool
    """Whether the origin has declared the whole site changed. The handler must invalidate it."""

    @classmethod
    def from_query(cls, query: Query) -> WriteRequest:
        """Decode a query with the topic `TOPIC`."""
        reader, request = PackedReader(query.payload), query.request
        status, names, *flags = reader.read_integers(4)
        return cls(
            request.method, request.target, status, reader.remainder(), names, *map(bool, flags)
        )
