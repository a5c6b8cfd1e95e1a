"""Decodes the start of a body that has a content coding."""

from __future__ import annotations

import zlib
from typing import Final

import brotli
import zstandard

_ZSTD_WINDOW_LOG_MAX: Final = 23  # 8 MiB: the limit of RFC 9659.
_GZIP_WINDOW: Final = 31


def decode_start(data: bytes, coding: bytes | None, bytes_max: int) -> bytes:
    """Return up to `bytes_max` decoded bytes; none if the coding is unknown or the data invalid."""
    try:
        if coding == b"gzip":
            return zlib.decompressobj(_GZIP_WINDOW).decompress(data, bytes_max)
        if coding == b"br":
            decoded = brotli.Decompressor().process(data, output_buffer_limit=bytes_max)
            return bytes(decoded[:bytes_max])
        if coding == b"zstd":
            decoder = zstandard.ZstdDecompressor(max_window_size=1 << _ZSTD_WINDOW_LOG_MAX)
            return decoder.stream_reader(data).read(bytes_max)
    except zlib.error, brotli.error, zstandard.ZstdError:
        return b""
    return data[:bytes_max] if coding is None else b""
