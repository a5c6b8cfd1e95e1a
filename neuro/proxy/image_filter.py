"""Converts an origin's image on its way into the cache (`[site.images]`).

The site's rules and the caching rules evaluate the original response. Only if they store it is the
body converted, so the result has the TTL, tags and shareability of the original.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cache import StorePlan
from neuro.http.caching.cache_control import response_directives
from neuro.http.content.digest import stated_digest
from neuro.images.converter import IMAGE_BYTES_MAX, QUEUE_BYTES_MAX, Result
from neuro.images.worker import detect_format
from neuro.rules.response_transform import ReplacedResponse

if TYPE_CHECKING:
    from neuro.cache import CacheRequest, ResponsePlan
    from neuro.http.headers import Headers
    from neuro.images.converter import ImageConverter
    from neuro.rules.response_transform import BodySource

RESULT_HEADER: Final = b"NeuroCache-Image"
RETRY_AFTER_S: Final = {Result.BUSY: 10, Result.FAILED: 300}
"""How long the original is cached if a later conversion may succeed."""
_BODY_HEADERS: Final = (
    *(b"content-type", b"content-length", b"content-digest", b"content-md5", b"digest"),
    *(b"repr-digest", RESULT_HEADER.lower()),
)
_VALIDATORS: Final = frozenset((b"etag", b"last-modified"))


def parse_variant(accept: bytes) -> tuple[str | None, int]:
    """Return format and width from the engine's normal form of Accept. None and 0 keep them."""
    name, _, width = accept.decode("ascii").removeprefix("image/").partition(";width=")
    return None if name == "*" else name, int(width)


def needs_conversion(request: CacheRequest, plan: ResponsePlan) -> bool:
    """Whether an image request selects a converted variant, and `plan` would let it be reused."""
    return (
        any(parse_variant(request.fields.get(b"accept") or b""))
        and isinstance(plan, StorePlan)
        and (plan.may_share or plan.fields.has_any(_VALIDATORS))
        and b"content-encoding" not in plan.fields
        and b"no-transform" not in response_directives(plan.fields, ())
    )


def adapt_update(update: Headers, stored: Headers) -> Headers:
    """Adapt a 304, which describes the original, to a `stored` response that may be converted."""
    if stored.get(RESULT_HEADER.lower()) != Result.CONVERTED.encode():
        return update
    return _without_body_headers(update)


def _without_body_headers(headers: Headers) -> Headers:
    """Remove what holds only for the original bytes. Source: RFC 9110 section 8.8.1."""
    if (etag := headers.get(b"etag")) is not None:
        headers = headers.replace(b"ETag", b"W/" + etag.removeprefix(b"W/"))
    return headers.without(*_BODY_HEADERS)


class ImageResponse:
    """An origin's response with an image. It reads as the original, even after `convert`."""

    def __init__(self, source: BodySource) -> None:
        self.head = source.head
        self.origin = source.origin
        self._source = source
        self._buffered = b""
        self._converted = b""
        self._result = Result.FAILED

    async def convert(
        self, request: CacheRequest, converter: ImageConverter, timeout_s: float
    ) -> None:
        """Receive the image and try to convert it.

        Raises:
            UpstreamError: The origin did not send the complete body.
        """
        pieces: list[bytes] = []
        try:
            outcome: bytes | Result | None = await self._receive(pieces, converter)
            self._buffered = b"".join(pieces)
            pieces = [self._buffered]
            if outcome is None:
                variant = parse_variant(request.fields.get(b"accept") or b"")
                outcome = await converter.convert(self._buffered, *variant, timeout_s)
        finally:
            converter.queued_bytes -= sum(map(len, pieces))
        if isinstance(outcome, bytes):
            converter.saved_bytes += len(self._buffered) - len(outcome)
            self._converted, outcome = outcome, Result.CONVERTED
        self._result = outcome
        converter.results[outcome] += 1

    async def _receive(self, pieces: list[bytes], converter: ImageConverter) -> Result | None:
        """Read the body into `pieces`. Return None if it is complete and may be converted."""
        digest, length = stated_digest(self.head.status, self.head.fields), 0
        while piece := await self._source.read():
            pieces.append(piece)
            length += len(piece)
            converter.queued_bytes += len(piece)
            if (self.head.content_length or length) > IMAGE_BYTES_MAX:
                return Result.REJECTED
            if converter.queued_bytes > QUEUE_BYTES_MAX:
                return Result.BUSY
            if digest is not None:
                digest.update(piece)
        return None if self.is_clean and (digest is None or digest.holds) else Result.REJECTED

    def apply(self, plan: StorePlan, headers: Headers) -> tuple[StorePlan, BodySource, Headers]:
        """Turn the original's plan and client headers into those of the result, with its body."""
        plan, headers = replace(plan, fields=self._edit(plan.fields)), self._edit(headers)
        if self._converted:
            head = replace(self.head, fields=headers, content_length=len(self._converted))
            body = ReplacedResponse(self, head, self._converted)
            return replace(plan, body_length=head.content_length), body, headers
        if retry_after_s := RETRY_AFTER_S.get(self._result):
            expires_s = min(plan.expires_s, plan.meta.response_time_s + retry_after_s)
            plan = replace(plan, expires_s=expires_s, last_modified_s=0)
        return plan, self, headers

    def _edit(self, headers: Headers) -> Headers:
        if self._converted:
            media_type = f"image/{detect_format(self._converted)}".encode()
            headers = _without_body_headers(headers).append(b"Content-Type", media_type)
        elif self._result in RETRY_AFTER_S:
            # With a validator, a 304 would keep the original cached for good.
            headers = headers.without(*_VALIDATORS, b"expires", b"cdn-cache-control")
            headers = headers.replace(b"Cache-Control", b"no-cache")
        return headers.replace(RESULT_HEADER, self._result.encode())

    @property
    def is_clean(self) -> bool:
        return self._source.is_clean

    async def read(self) -> bytes:
        data, self._buffered = self._buffered, b""
        return data or await self._source.read()

    def take_whole(self) -> bytes | None:
        return None

    def close(self) -> None:
        self._buffered = b""
        self._source.close()
