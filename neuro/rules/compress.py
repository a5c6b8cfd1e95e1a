"""Encoders and decoders for gzip, Brotli and Zstandard.

zig/src/rules/origin/content_coding.zig chooses the coding and writes the headers that go with it.
"""

from __future__ import annotations

import sys
import weakref
import zlib
from typing import Final, Protocol

import brotli
import zstandard

# Levels at which the encoder is not slower than one origin connection fills it.
_GZIP_LEVEL: Final = 6
_BROTLI_QUALITY: Final = 5
_ZSTD_LEVEL: Final = 6
_ZSTD_WINDOW_LOG_MAX: Final = 23  # 8 MiB: all that RFC 9659 lets a browser be asked for
_GZIP_WINDOW: Final = 31
_COMPACT_LEVEL: Final = 2
_COMPACT_WINDOW_LOG: Final = 16
# Measured memory of an encoder in mid-stream: brotli and zstd at full size, and all others.
_FULL_SIZE_BYTES: Final = 6 << 20
_COMPACT_BYTES: Final = 448 << 10


class Encoder(Protocol):
    """Bytes in, fewer bytes out."""

    def encode(self, data: bytes) -> bytes: ...

    def flush(self) -> bytes:
        """All that a reader needs to have every byte so far."""
        ...

    def finish(self) -> bytes: ...


class _Gzip:
    def __init__(self) -> None:
        self._encoder = zlib.compressobj(_GZIP_LEVEL, zlib.DEFLATED, _GZIP_WINDOW)

    def encode(self, data: bytes) -> bytes:
        return self._encoder.compress(data)

    def flush(self) -> bytes:
        return self._encoder.flush(zlib.Z_SYNC_FLUSH)

    def finish(self) -> bytes:
        return self._encoder.flush()


class _Brotli:
    def __init__(self, *, is_compact: bool) -> None:
        self._encoder = (
            brotli.Compressor(quality=_COMPACT_LEVEL, lgwin=_COMPACT_WINDOW_LOG)
            if is_compact
            else brotli.Compressor(quality=_BROTLI_QUALITY)
        )

    def encode(self, data: bytes) -> bytes:
        return bytes(self._encoder.process(data))

    def flush(self) -> bytes:
        return bytes(self._encoder.flush())

    def finish(self) -> bytes:
        return bytes(self._encoder.finish())


class _Zstd:
    def __init__(self, *, is_compact: bool) -> None:
        parameters = zstandard.ZstdCompressionParameters.from_level(
            _COMPACT_LEVEL if is_compact else _ZSTD_LEVEL,
            window_log=_COMPACT_WINDOW_LOG if is_compact else min(_ZSTD_WINDOW_LOG_MAX, 21),
        )
        compressor = zstandard.ZstdCompressor(compression_params=parameters)
        self._encoder = compressor.compressobj()

    def encode(self, data: bytes) -> bytes:
        return self._encoder.compress(data)

    def flush(self) -> bytes:
        return self._encoder.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)

    def finish(self) -> bytes:
        return self._encoder.flush()


class EncoderMemory:
    """The estimated memory of all live encoders, which counts against the buffer budget."""

    def __init__(self) -> None:
        self.used_bytes = 0
        self.full_size_bytes_max = sys.maxsize
        """An encoder that would exceed this sum gets a small window and compresses less."""

    def charge(self, encoder: Encoder, size_bytes: int) -> Encoder:
        """Count `size_bytes` until the encoder is freed, and return the encoder."""
        self.used_bytes += size_bytes
        weakref.finalize(encoder, self._release, size_bytes)
        return encoder

    def _release(self, size_bytes: int) -> None:
        self.used_bytes -= size_bytes


ENCODER_MEMORY: Final = EncoderMemory()
"""One for the process, like the memory limit."""

_SCALABLE_ENCODERS: Final[dict[bytes, type[_Brotli | _Zstd]]] = {b"br": _Brotli, b"zstd": _Zstd}


def make_encoder(coding: bytes) -> Encoder:
    """A fresh encoder of one of the codings of the configuration."""
    if coding == b"gzip":
        return ENCODER_MEMORY.charge(_Gzip(), _COMPACT_BYTES)
    is_compact = ENCODER_MEMORY.used_bytes + _FULL_SIZE_BYTES > ENCODER_MEMORY.full_size_bytes_max
    encoder = _SCALABLE_ENCODERS[coding](is_compact=is_compact)
    return ENCODER_MEMORY.charge(encoder, _COMPACT_BYTES if is_compact else _FULL_SIZE_BYTES)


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
