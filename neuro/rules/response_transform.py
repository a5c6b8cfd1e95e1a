"""Wrappers that compress or replace the body of an origin response, and read like the original."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol

from neuro.http.content.digest import stated_digest

if TYPE_CHECKING:
    from neuro.native import Encoder
    from neuro.upstream.response import ResponseHead

FLUSH_AFTER_S: Final = 0.02
"""How long an encoder may hold bytes back: events leave one by one, and a large file that arrives
steadily is still compressed in large blocks."""

STEP_BYTES_MAX: Final = 128 << 10
"""Input that is compressed at once, in a few milliseconds. Responses take turns between steps."""

_THREADS: Final = ThreadPoolExecutor(2, thread_name_prefix="encoder")


class BodySource(Protocol):
    """A response whose head has arrived and whose body is read piece by piece."""

    @property
    def head(self) -> ResponseHead: ...

    @property
    def is_clean(self) -> bool: ...

    @property
    def origin(self) -> str: ...

    async def read(self) -> bytes: ...

    def take_whole(self) -> bytes | None:
        """All of the body where it has arrived and nothing was read of it: the response is over
        then. None: it is to be read."""
        ...

    def close(self) -> None: ...


class EncodedResponse:
    """A response whose body is compressed as it arrives.

    A small body that arrived with its headers is compressed at once and gets a Content-Length. Any
    other is compressed on worker threads, and flushed when the origin pauses. A digest that the
    origin stated is checked against the uncompressed bytes.
    """

    def __init__(self, source: BodySource, encoder: Encoder) -> None:
        self._source = source
        self.origin = source.origin
        self._encoder: Encoder | None = encoder
        self._digest = stated_digest(source.head.status, source.head.fields)
        self._reading: asyncio.Task[bytes] | None = None
        self._flush_at_s: float | None = None  # None if the encoder holds nothing back.
        self._whole: bytes | None = None
        data = source.take_whole()
        self._input = data or b""
        if data is not None and len(data) <= STEP_BYTES_MAX:
            self._whole, self._encoder = encoder.finish(self._take_input()), None
        length = None if self._whole is None else len(self._whole)
        self.head = replace(source.head, content_length=length)

    @property
    def is_clean(self) -> bool:
        """Whether the origin's response was framed correctly and matched its digest."""
        return self._source.is_clean and (self._digest is None or self._digest.holds)

    async def read(self) -> bytes:
        """Return the next compressed bytes, or b"" at the end. Errors of the origin propagate."""
        if whole := self.take_whole():
            return whole
        run = asyncio.get_running_loop().run_in_executor
        while (encoder := self._encoder) is not None:
            data = self._input or await self._read_in_time()
            if self._encoder is None:
                break
            if data is None:
                encoded = await run(_THREADS, encoder.flush)
            elif data:
                self._input = data
                encoded = await run(_THREADS, encoder.encode, self._take_input())
            else:
                self._encoder = None
                encoded = await run(_THREADS, encoder.finish)
            if encoded:
                return encoded
        return b""

    def take_whole(self) -> bytes | None:
        """Return the complete body if it was compressed at once."""
        whole, self._whole = self._whole, None
        return whole

    def close(self) -> None:
        """Discard the rest of the body. Idempotent."""
        self._encoder = self._whole = None
        reading, self._reading = self._reading, None
        if reading is not None and not reading.cancel() and not reading.cancelled():
            reading.exception()  # Marks the error as retrieved.
        self._source.close()

    def _take_input(self) -> bytes:
        data, self._input = self._input[:STEP_BYTES_MAX], self._input[STEP_BYTES_MAX:]
        if self._digest is not None:
            self._digest.update(data)
        return data

    async def _read_in_time(self) -> bytes | None:
        """Return the origin's next bytes, or None if a flush is due before they arrive."""
        loop = asyncio.get_running_loop()
        if self._reading is None:
            # A task, since a read that is cancelled gives the connection up.
            self._reading = loop.create_task(_read(self._source))
        left_s = None if self._flush_at_s is None else max(0.0, self._flush_at_s - loop.time())
        done, _ = await asyncio.wait((self._reading,), timeout=left_s)
        if self._encoder is None:
            return b""  # closed meanwhile
        if not done:
            self._flush_at_s = None
            return None
        reading, self._reading = self._reading, None
        if self._flush_at_s is None:
            self._flush_at_s = loop.time() + FLUSH_AFTER_S
        return reading.result()


async def _read(source: BodySource) -> bytes:
    return await source.read()


class ReplacedResponse:
    """A response with another body, which is at hand; the origin's own is dropped."""

    def __init__(self, source: BodySource, head: ResponseHead, body: bytes) -> None:
        if source.take_whole() is None:  # what has arrived costs no connection
            source.close()
        self.origin = source.origin
        self._body = body
        self.head = head
        self.is_clean = True

    async def read(self) -> bytes:
        """The body, then b""."""
        body, self._body = self._body, b""
        return body

    def take_whole(self) -> bytes | None:
        """The body."""
        body, self._body = self._body, b""
        return body

    def close(self) -> None:
        """Nothing is left to give up."""
        self._body = b""
