"""The body of an entry of another node, read like an origin's response.

Owns the split between head and body, and the check of the content's hash. Where the hash is known
the last bytes are held back until all were seen, so that nobody ever gets a complete body that is
the wrong one; what is still being filled has no hash yet, and is not held back. A small body is
read whole before anybody gets any of it: whatever is wrong with it, the next source can be asked.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from neuro.errors import UpstreamError, UpstreamProtocolError
from neuro.peers.protocol import HEAD_BYTES_MAX, PREFIX_BYTES, Entry, PeerFormError, unpack_entry
from neuro.upstream.response import ResponseHead

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.upstream.response import UpstreamResponse

WHOLE_BYTES_MAX: Final = 262_144
"""Read whole up to here: nearly all objects, in one or two round trips, and as much memory as a
piece of a large one takes."""


async def read_entry(response: UpstreamResponse, now_s: int) -> tuple[Entry, bytes]:
    """The head of an entry, and what has already arrived of its body.

    Raises:
        PeerFormError: it is damaged, or of another version.
        UpstreamError: the connection broke off.
    """
    data = b""
    length = -1
    while length < 0 or len(data) < PREFIX_BYTES + length:
        piece = await response.read()
        if not piece:
            raise PeerFormError("invalid peer response: the object header is truncated")
        data += piece
        if length < 0 and len(data) >= PREFIX_BYTES:
            length = int.from_bytes(data[:PREFIX_BYTES], "big")
            if length > HEAD_BYTES_MAX:
                raise PeerFormError(
                    f"invalid peer response: the object header has {length} bytes, the limit is "
                    f"{HEAD_BYTES_MAX}"
                )
    end = PREFIX_BYTES + length
    return unpack_entry(data[PREFIX_BYTES:end], now_s), data[end:]


class PeerBody:
    """A `BodySource` over an entry.

    `content_hash` is empty where nobody knows it. `on_broken` hears of each way in which the body
    fails, before whoever reads it does; `is_wrong` says by then whether it was other content.
    """

    def __init__(
        self,
        source: UpstreamResponse,
        entry: Entry,
        begun: bytes,
        content_hash: bytes,
        on_broken: Callable[[PeerBody, UpstreamError], None],
    ) -> None:
        stored = entry.stored
        self._source = source
        self._held = begun
        self._hasher = hashlib.sha256(begun) if content_hash else None
        self._content_hash = content_hash
        self._read_bytes = len(begun)
        self._length = stored.body_length
        self._is_over = False
        self._on_broken = on_broken
        self.is_wrong = False
        self.origin = "a peer"
        self.head = ResponseHead(stored.status, 1, stored.fields, stored.body_length)

    @property
    def is_clean(self) -> bool:
        """Whether the peer sent no more than it announced."""
        return self._source.is_clean

    @property
    def is_small(self) -> bool:
        """Whether it is worth reading whole before it is used."""
        return self._length is not None and self._length <= WHOLE_BYTES_MAX

    def take_whole(self) -> bytes | None:
        """The body, if `read_whole` has read it."""
        if not self._is_over:
            return None
        data, self._held = self._held, b""
        return data

    async def read_whole(self) -> None:
        """Reads to the end; `read` then gives it at once, and can not fail.

        Raises:
            UpstreamError: as `read`.
        """
        pieces = []
        while piece := await self.read():
            pieces.append(piece)
        self._held = b"".join(pieces)

    async def read(self) -> bytes:
        """The next bytes, b"" at the end.

        Raises:
            UpstreamProtocolError: this is not the content that was announced.
            UpstreamError: the connection broke off.
        """
        try:
            return await self._read()
        except UpstreamError as error:
            self._on_broken(self, error)
            raise

    async def _read(self) -> bytes:
        while not self._is_over:
            if self._held and self._hasher is None:
                break
            data = await self._source.read()
            if data:
                self._read_bytes += len(data)
                if self._hasher is not None:
                    self._hasher.update(data)
                data, self._held = self._held, data
                if data:
                    return data
            else:
                self._is_over = True
                self._check()
        data, self._held = self._held, b""
        return data

    def close(self) -> None:
        """Gives up the rest. Idempotent."""
        self._source.close()

    def _check(self) -> None:
        is_whole = self._length in (None, self._read_bytes)
        if is_whole and (self._hasher is None or self._hasher.digest() == self._content_hash):
            return
        self.is_wrong = True
        self._held = b""
        raise UpstreamProtocolError(
            "the object from a peer does not match its announcement", origin="a peer"
        )
