"""An origin's response as a site's rules reshape it: other fields, other bytes, same interface.

Owns the wrapper that reads like an UpstreamResponse while its body is compressed or replaced.
Never decides whether that happens.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol

from neuro.http.content.digest import stated_digest

if TYPE_CHECKING:
    from neuro.rules.compress import Encoder
    from neuro.upstream.response import ResponseHead

FLUSH_AFTER_S: Final = 0.02
"""How long an encoder may hold bytes back: events leave one by one, and a large file that arrives
steadily is still compressed in large blocks."""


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
    """A response whose body is compressed as it arrives; in one step where all of it is here.

    What the origin has sent reaches the client soon, whether or not more follows: an origin that
    pauses has flushed. A digest that the origin stated is checked here, where its bytes end.
    """

    def __init__(self, source: BodySource, encoder: Encoder) -> None:
        self._source = source
        self.origin = source.origin
        self._encoder: Encoder | None = encoder
        self._digest = stated_digest(source.head.status, source.head.fields)
        self._reading: asyncio.Task[bytes] | None = None
        self._flush_at_s: float | None = None  # None: the encoder holds nothing back
        data = source.take_whole()
        self._whole = None if data is None else self._encode(data) + self._finish()
        length = None if self._whole is None else len(self._whole)
        self.head = replace(source.head, content_length=length)

    @property
    def is_clean(self) -> bool:
        """As the origin's own, and whether the bytes are those that it meant."""
        return self._source.is_clean and (self._digest is None or self._digest.holds)

    async def read(self) -> bytes:
        """The next bytes, b"" at the end; an error of the origin leaves the stream unfinished."""
        if whole := self.take_whole():
            return whole
        while self._encoder is not None:
            data = await self._read_in_time()
            if data is None:
                encoded = self._encoder.flush()
            else:
                encoded = self._encode(data) if data else self._finish()
            if encoded:
                return encoded
        return b""

    def take_whole(self) -> bytes | None:
        """All of it, where the origin's body had arrived with its head."""
        whole, self._whole = self._whole, None
        return whole

    def close(self) -> None:
        """Gives up the rest. Idempotent."""
        self._encoder = self._whole = None
        reading, self._reading = self._reading, None
        if reading is not None and not reading.cancel() and not reading.cancelled():
            reading.exception()  # nobody is left to hear of it
        self._source.close()

    def _encode(self, data: bytes) -> bytes:
        if self._digest is not None:
            self._digest.update(data)
        return b"" if self._encoder is None else self._encoder.encode(data)

    def _finish(self) -> bytes:
        encoder, self._encoder = self._encoder, None
        return b"" if encoder is None else encoder.finish()

    async def _read_in_time(self) -> bytes | None:
        """The origin's next bytes; None: what the encoder has is due before they come."""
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
