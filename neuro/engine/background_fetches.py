"""Commands that make the engine fetch a URL without a client (zig/src/fetch/background.zig)."""

from __future__ import annotations

import asyncio
import itertools
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls, constants
from neuro.abi.encoding import decode, encode
from neuro.abi.readers import read_background_result
from neuro.abi.records import BackgroundKind, BackgroundRequest, DownloadPart, FetchOutcome, Scheme

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.internal_request_info import RequestInfo
    from neuro.engine.queries import Query
    from neuro.native import Engine

DOWNLOAD_BYTES_MAX: Final = constants.DOWNLOAD_BYTES_MAX
"""Limit on a downloaded body in its content coding."""
_US_PER_S: Final = 1_000_000


class FetchResult(NamedTuple):
    """The result of a background fetch, once its body is complete."""

    outcome: FetchOutcome = FetchOutcome.SKIPPED
    """`SKIPPED` means that no request was sent: it is unnecessary, already in progress, or over the
    site's limit.
    """
    status: int = 0
    """The status of the response, or 0 if there was none."""
    retry_after_s: int = 0
    first_byte_us: int = 0
    was_awaited: bool = False
    """Whether a client was waiting for the response when it arrived."""
    body_bytes: int = 0
    handle: int = 0
    """Slab handle of the stored or revalidated object."""
    is_withdrawn: bool = False
    """Whether a check has found the page gone, moved or private, and has removed its copies.

    A check that fails with status 200 but without this flag could not store a public page: the
    cache is full, a purge has intervened, or the body was incomplete or empty. After a refusal such
    as 403, only a `confirming_check` removes the copies.
    """
    is_empty: bool = False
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
        kind: BackgroundKind,
        request: RequestInfo,
        headers: Iterable[tuple[bytes, bytes]],
        *,
        key: bytes,
        skipped_tags: int,
        is_published: bool = False,
    ) -> asyncio.Future[FetchResult]:
        """Start a fetch for a site that is open. Canceling the future does not stop it.

        Args:
            key: The primary cache key, or that of the variant to refresh.
            skipped_tags: The site's rules with one of these tags do not apply.
            is_published: Whether the site is known to publish the URL, so that a recipe shares it.
        """
        lines = b"".join(b"%b: %b\r\n" % header for header in headers)
        head = b"GET %b HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (request.target, request.authority, lines)
        scheme = Scheme(request.scheme.decode())
        command = BackgroundRequest(kind, scheme, key, head, skipped_tags, is_published)
        number = next(self._ids)
        result: asyncio.Future[FetchResult] = asyncio.get_running_loop().create_future()
        if not calls.start_background(self._engine, number, encode(command)):
            result.set_result(FetchResult())
        else:
            self._pending[number] = result
        return result

    def receive_download(self, query: Query[DownloadPart]) -> None:
        """Keep the header lines of a response, or the next part of a downloaded body."""
        self._downloads.setdefault(query.payload.fetch_id, []).append(query.payload.bytes)

    def handle_result(self, number: int, payload: bytes) -> None:
        """Complete the future of the fetch with this ID."""
        header_lines, *parts = self._downloads.pop(number, [b""])
        if (future := self._pending.pop(number)).cancelled():
            return
        reported = read_background_result(decode(payload))
        result = FetchResult(
            outcome=reported.outcome,
            status=reported.status,
            retry_after_s=reported.retry_after_s,
            first_byte_us=reported.first_byte_us,
            was_awaited=reported.was_awaited,
            body_bytes=reported.body_bytes,
            handle=reported.handle,
            is_withdrawn=reported.is_withdrawn,
            is_empty=reported.is_empty,
            location=reported.location,
            reason=reported.reason.value if reported.reason else "",
            header_lines=header_lines,
            body=b"".join(parts),
        )
        future.set_result(result)
