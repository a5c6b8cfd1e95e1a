"""Encoders and decoders for gzip, Brotli and Zstandard.

zig/src/rules/origin/content_coding.zig chooses the coding and writes the headers that go with it.
"""

from __future__ import annotations

import zlib
from typing import Final

import brotli
import zstandard

from neuro import native

_ZSTD_WINDOW_LOG_MAX: Final = 23  # 8 MiB: all that RFC 9659 lets a browser be asked for
_GZIP_WINDOW: Final = 31


def make_encoder(coding: bytes, size_hint: int | None = None) -> native.Encoder:
    """Create the engine's encoder for a content coding and a body of about `size_hint` bytes."""
    return native.Encoder(coding, size_hint)


def decode_start(data: bytes, coding: bytes | None, bytes_max: int) -> bytes:
    """The first bytes of a body as they were before its coding; none where that cannot be read."""
    try:
        if coding == b"gzip":
            return zlib.decompressobj(_GZIP_WINDOW).decompress(data, bytes_max)
        if coding == b"br":
            decoded = brotli.Decompressor().process(data, output_buffer_limit=bytes_max)
            return bytes(decoded[:bytes_max])
        if coding == b"zstd":
            decoder = zstandard.ZstdDecompressor(max_window_size=1 << _ZSTD_WINDOW_LOG_MAX)
            return decoder.stream_reader(data).read(bytes_max)
    except (zlib.error, brotli.error, zstandard.ZstdError):
        return b""
    return data[:bytes_max] if coding is None else b""
