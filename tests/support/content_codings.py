"""Decoders for the content codings that a node sends."""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

import brotli
import zstandard

if TYPE_CHECKING:
    from collections.abc import Callable

CODINGS: Final = (b"gzip", b"br", b"zstd")
DECODERS: Final[dict[bytes | None, Callable[[], Callable[[bytes], bytes]]]] = {
    None: lambda: bytes,
    b"gzip": lambda: zlib.decompressobj(31).decompress,
    b"br": lambda: brotli.Decompressor().process,
    b"zstd": lambda: zstandard.ZstdDecompressor().decompressobj().decompress,
}
"""For each value of `Content-Encoding`, a factory of functions that decode a body in parts."""
