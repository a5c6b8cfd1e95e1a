"""The color chunks of a PNG that browsers apply and libvips does not.

Such an image stays a PNG and keeps these chunks, so that every browser shows it like the original.

Source: PNG Third Edition, sections 4.3 and 11.3.2.
"""

from __future__ import annotations

import struct
from typing import Final

_CHUNK_HEAD: Final = struct.Struct(">I4s")
_CRC_BYTES: Final = 4
_HEADER_BYTES: Final = 33
"""The signature and the IHDR chunk."""
_COLOR_CHUNKS: Final = (b"cICP", b"iCCP", b"sRGB", b"gAMA", b"cHRM", b"mDCV", b"cLLI")
_SRGB_CICP: Final = bytes((1, 13, 0, 1))
_SRGB_VALUES: Final = {
    b"gAMA": (45_455,),
    b"cHRM": (31_270, 32_900, 64_000, 33_000, 30_000, 60_000, 15_000, 6_000),
}
_TOLERANCE: Final = 100
"""Encoders round these values, which are in units of 1/100,000, in different ways."""


def detach(png: bytes) -> tuple[bytes, bytes]:
    """Return an image without its color chunks, and those chunks.

    If libvips interprets the colors correctly, return the unchanged image and no chunks.
    """
    rest, chunks, start = bytearray(png[:_HEADER_BYTES]), dict[bytes, bytes](), _HEADER_BYTES
    while start + _CHUNK_HEAD.size <= len(png):
        length, name = _CHUNK_HEAD.unpack_from(png, start)
        if name == b"IDAT":
            break
        chunk = png[start : start + _CHUNK_HEAD.size + length + _CRC_BYTES]
        if name in _COLOR_CHUNKS:
            chunks.setdefault(name, chunk)
        else:
            rest += chunk
        start += len(chunk)
    if _is_supported({name: each[_CHUNK_HEAD.size : -_CRC_BYTES] for name, each in chunks.items()}):
        return png, b""
    return bytes(rest) + png[start:], b"".join(chunks.values())


def attach(png: bytes, chunks: bytes) -> bytes:
    """Return an image with the color chunks from `detach`."""
    return png[:_HEADER_BYTES] + chunks + png[_HEADER_BYTES:]


def _is_supported(contents: dict[bytes, bytes]) -> bool:
    """Whether the chunk that takes precedence is an ICC profile or describes sRGB."""
    if b"cICP" in contents:
        return contents[b"cICP"] == _SRGB_CICP and b"iCCP" not in contents
    if b"iCCP" in contents or b"sRGB" in contents:
        return True
    return all(
        abs(int.from_bytes(contents[name][4 * index : 4 * index + 4]) - value) <= _TOLERANCE
        for name in contents.keys() & _SRGB_VALUES
        for index, value in enumerate(_SRGB_VALUES[name])
    )
