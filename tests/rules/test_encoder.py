"""The native encoders, checked against independent decoders."""

from __future__ import annotations

import threading
import zlib
from random import Random
from typing import Any
from unittest.mock import Mock

import brotli
import pytest
import zstandard

from neuro.errors import InvalidArgument, WrongState
from neuro.http.headers import Headers
from neuro.native import Encoder
from neuro.rules.response_transform import STEP_BYTES_MAX, EncodedResponse, ReplacedResponse
from neuro.upstream.response import ResponseHead

DECODERS: dict[bytes, Any] = {
    b"gzip": lambda: zlib.decompressobj(31).decompress,
    b"br": lambda: brotli.Decompressor().process,
    b"zstd": lambda: zstandard.ZstdDecompressor().decompressobj().decompress,
}
PIECES = (b"", b"a", b"text " * 20_000, Random(1).randbytes(300_000), b"")


@pytest.mark.parametrize("size_hint", [None, 0, 12_000, 1 << 40])
@pytest.mark.parametrize("coding", DECODERS)
def test_each_flush_can_be_decoded_whatever_the_hint(coding: bytes, size_hint: int | None) -> None:
    encoder, decode = Encoder(coding, size_hint), DECODERS[coding]()
    for piece in PIECES:
        decoded = decode(encoder.encode(piece) + encoder.flush())
        assert decoded + b"".join(iter(lambda: decode(b""), b"")) == piece
    assert decode(encoder.finish(b"end")) == b"end"
    with pytest.raises(WrongState):
        encoder.flush()


def test_unknown_coding_is_rejected() -> None:
    with pytest.raises(InvalidArgument):
        Encoder(b"deflate")


async def test_large_body_is_compressed_in_steps_off_the_event_loop() -> None:
    class CheckingEncoder:
        def encode(self, data: bytes = b"") -> bytes:
            assert threading.current_thread() is not threading.main_thread()
            assert len(data) <= STEP_BYTES_MAX
            return data

        flush = finish = encode

    body, head = b"".join(PIECES), ResponseHead(200, 1, Headers(), None)
    encoder: Any = CheckingEncoder()
    response = EncodedResponse(ReplacedResponse(Mock(), head, body), encoder)
    received = b""
    while data := await response.read():
        received += data
    assert received == body
