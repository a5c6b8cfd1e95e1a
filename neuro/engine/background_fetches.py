"""Commands that make the engine fetch a URL without a client (zig/src/fetch/background.zig)."""

from __future__ import annotations

import asyncio
import itertools
from enum import IntEnum
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from neuro.engine.abi_constants import Control, PackedReader, encode

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.internal_request_info import RequestInfo
    from neuro.engine.queries import Query
    from neuro.native import Engine

Kind = Literal[
    "fill", "prefetch", "refresh_ahead", "peer_copy", "check", "confirming_check", "download"
]
DOWNLOAD_BYTES_MAX: Final = 16 << 20
"""Limit on a downloaded body in its content coding. Mirrors drivers/downloading.zig."""
_US_PER_S: Final = 1_000_000


class FetchOutcome(IntEnum):
    """How a background fetch ended."""

    SKIPPED = 0
    """No request was sent: it is unnecessary, already in progress, or over the site's limit."""
    FAILED = 1
    STORED = 2
    REVALIDATED = 3
    DOWNLOADED = 4


class FetchResult(NamedTuple):
    """The result of a background fetch, once its body is complete."""

    outcome: int = FetchOutcome.SKIPPED
    status: int = 0
    """The status of the response, or 0 if there was none."""
    retry_after_s: int = 0
    first_byte_us: int = 0
    was_awaited: int = False
    """Whether a client was waiting for the response when it arrived."""
    body_bytes: int = 0
    handle: int = 0
    """Slab handle of the stored or revalidated object."""
    is_withdrawn: int = False
    """Whether a check has found the page gone, moved or private, and has removed its copies.

    A check that fails with status 200 but without this flag could not store a public page: the
    cache is full, a purge has intervened, or the body was incomplete or empty. After a refusal such
    as 403, only a `confirming_check` removes the copies.
    """
    is_empty: int = False
    """Whether an empty 200 was discarded, because the stored response has content.

    This happens only on sites with checks. A `confirming_check` stores such a response.
    """
    location: bytes = b""
    """The `Location` of a redirect that a check has received. It may be relative."""
    reason: str = ""
    """The reason code if the response to a check was not stored, such as `set-cookie`."""
    header_lines: bytes = b""
    """Those of a download, or of the response to a check if it was not stored."""
    body: bytes = b""
    """Only a download has a body."""

    @property
    def first_byte_s(self) -> float:
        """The origin's time to first byte."""
        return self.first_byte_us / _US_PER_S


class BackgroundFetches:
    """The background fetches that Python has started in one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._ids = itertools.count(1)
        self._pending: dict[int, asyncio.Future[FetchResult]] = {}
        self._downloads: dict[int, list[bytes]] = {}

    def start(
        self,
        kind: Kind,
        request: RequestInfo,
        headers: Iterable[tuple[bytes, bytes]],
        *,
        key: bytes,
        skipped_tags: int,
    ) -> asyncio.Future[FetchResult]:
        """Start a fetch for a site that is open. Canceling the future does not stop it.

        Args:
            key: The primary cache key, or that of the variant to refresh.
            skipped_tags: The site's rules with one of these tags do not apply.
        """
        lines = b"".join(b"%b: %b\r\n" % header for header in headers)
        head = b"GET %b HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (request.target, request.authority, lines)
        number, command = next(self._ids), encode((kind, request.scheme, key, head, skipped_tags))
        result: asyncio.Future[FetchResult] = asyncio.get_running_loop().create_future()
        if self._engine.control(Control.START_BACKGROUND, command, number=number) < 0:
            result.set_result(FetchResult())
        else:
            self._pending[number] = result
        return result

    def receive_download(self, query: Query) -> None:
        """Keep the header lines of a response, or the next part of a downloaded body."""
        reader = PackedReader(query.payload)
        [number] = reader.read_integers(1)
        self._downloads.setdefault(number, []).append(reader.remainder())

    def handle_result(self, number: int, payload: bytes) -> None:
        """Complete the future of the fetch with this ID."""
        header_lines, *parts = self._downloads.pop(number, [b""])
        if not (result := self._pending.pop(number)).cancelled():
            reader = PackedReader(payload)
            numbers = reader.read_integers(FetchResult._fields.index("location"))
            location = reader.read_bytes()
            reason = reader.read_bytes().decode("ascii")
            body = b"".join(parts)
            result.set_result(FetchResult._make((*numbers, location, reason, header_lines, body)))
