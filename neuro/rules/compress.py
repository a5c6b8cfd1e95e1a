"""Compression of what an origin sends plain.

Owns the choice of a coding, the fields that go with it, and the coders. Never: storing; a coding
is chosen by Accept-Encoding, so each becomes a variant by the rules of Vary.

The request's Accept-Encoding is reduced to the one coding that will be used before anything is
looked up: a URL then has at most one variant for each coding, whatever browsers write.
"""

from __future__ import annotations

import sys
import weakref
import zlib
from typing import TYPE_CHECKING, Final, Protocol

import brotli
import zstandard

from neuro.http.caching.cache_control import request_directives, response_directives
from neuro.http.caching.vary import OLD_CODINGS, add_vary

if TYPE_CHECKING:
    from neuro.config.sites.rules import CompressionConfig
    from neuro.http.headers import Headers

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
# These describe bytes that change, or parts of them.
_INVALIDATED_HEADERS: Final = (
    *(b"content-length", b"content-md5", b"digest", b"content-digest", b"repr-digest"),
    b"accept-ranges",
)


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


def accepted_codings(fields: Headers) -> dict[bytes, float]:
    """The weight of each coding that a request names; a malformed weight counts as a refusal.

    Source: RFC 9110 section 12.5.3.
    """
    weights: dict[bytes, float] = {}
    for member in fields.list_members(b"accept-encoding"):
        coding, _, parameter = member.lower().partition(b";")
        name, _, text = parameter.strip().partition(b"=")
        weight = 1.0
        if parameter:
            try:
                weight = float(text) if name.strip() == b"q" else 0.0
            except ValueError:
                weight = 0.0
        coding = coding.strip()
        weights[OLD_CODINGS.get(coding, coding)] = min(max(weight, 0.0), 1.0)
    return weights


class Compression:
    """The compression of one site."""

    def __init__(self, config: CompressionConfig) -> None:
        self.codings = tuple(coding.encode("ascii") for coding in config.encodings)
        types = [text.encode("ascii") for text in config.types]
        self._types = frozenset(text for text in types if not text.endswith(b"/*"))
        self._families = tuple(text[:-1] for text in types if text.endswith(b"/*"))
        self._bytes_min = config.bytes_min
        self.is_needed = bool(self.codings)

    def reduce(self, fields: Headers) -> Headers:
        """The request with the one coding that it gets, or none, in Accept-Encoding."""
        if not self.is_needed:
            return fields
        coding = self.choose(fields)
        plain = fields.without(b"accept-encoding")
        return plain if coding is None else plain.append(b"Accept-Encoding", coding)

    def choose(self, fields: Headers) -> bytes | None:
        """The coding that the client likes best; among equals the site's order decides."""
        if b"cache-control" in fields and b"no-transform" in request_directives(fields):
            return None  # RFC 9111 section 5.2.1.6
        weights = accepted_codings(fields)
        anything = weights.get(b"*", 0.0)
        best, best_weight = None, 0.0
        for coding in self.codings:
            weight = weights.get(coding, anything)
            if weight > best_weight:
                best, best_weight = coding, weight
        # Whoever prefers plain bytes gets them.
        return best if best_weight >= weights.get(b"identity", 0.0) else None

    def is_for(self, status: int, fields: Headers, length: int | None) -> bool:
        """Whether a response of the origin would be compressed for a client that accepts it."""
        if not self.is_needed or status != 200 or b"content-encoding" in fields:
            return False
        if length is not None and length < self._bytes_min:
            return False
        if b"no-transform" in response_directives(fields, ()):
            return False
        media_type = (fields.get(b"content-type") or b"").partition(b";")[0].strip().lower()
        return media_type in self._types or media_type.startswith(self._families or (b"\0",))


def weaken(etag: bytes) -> bytes:
    """The entity-tag of other bytes with the same meaning. Source: RFC 9110 section 8.8.1."""
    return etag if etag.startswith(b"W/") else b"W/" + etag


def encoded_fields(fields: Headers, coding: bytes) -> Headers:
    """The fields of the compressed representation. Source: RFC 9110 sections 8.4 and 8.8.3.3."""
    changed = fields.without(*_INVALIDATED_HEADERS).append(b"Content-Encoding", coding)
    etag = changed.get_single(b"etag")
    return changed if etag is None else changed.replace(b"ETag", weaken(etag))


def confirmed_fields(fields: Headers, request: Headers, coding: bytes | None) -> Headers:
    """The fields of a 304 with which an origin answered a client's own condition.

    The client may hold what was compressed here: its tag says so.
    """
    etag = fields.get_single(b"etag")
    held = request.list_members(b"if-none-match")
    if coding is None or etag is None or etag in held or weaken(etag) not in held:
        return fields
    return add_vary(fields.replace(b"ETag", weaken(etag)), b"Accept-Encoding")


def updated_fields(update: Headers, stored: Headers) -> Headers:
    """The fields of a 304 as they have to be to renew a response that was compressed here.

    The origin speaks of the plain representation: same page, other tag, no Vary of ours.
    """
    if b"content-encoding" not in stored or b"content-encoding" in update:
        return update
    changed = update.without(*_INVALIDATED_HEADERS)
    etag = changed.get_single(b"etag")
    if etag is not None and stored.get(b"etag") == weaken(etag):
        changed = changed.replace(b"ETag", weaken(etag))
    if b"vary" in changed and b"accept-encoding" in (
        member.lower() for member in stored.list_members(b"vary")
    ):
        changed = add_vary(changed, b"Accept-Encoding")
    return changed
