"""Generates the demo site's pictures: mountain ridges under an evening sky.

They are uncompressed, which gives them the size of a photograph for little CPU time.

Source: PNG Specification, third edition, section 11.2 (indexed color).
"""

from __future__ import annotations

import colorsys
import struct
import zlib
from itertools import pairwise
from random import Random
from typing import Final

WIDTH: Final = 640
HEIGHT: Final = 200
_RIDGES: Final = 5
_SKY_SHADES: Final = 64
_EDGE_SHADES: Final = 16
"""Palette entries from the color of one ridge to that of the next, for antialiasing."""


def paint_landscape(seed: str, hue: int) -> bytes:
    """Return a PNG file that depends only on the arguments. `hue` is in degrees."""
    rng = Random(seed)
    sky = bytes(min(y, _SKY_SHADES - 1) for y in range(HEIGHT))
    columns = bytearray(sky * WIDTH)
    for ridge in range(_RIDGES):
        shade = _SKY_SHADES + (ridge + 1) * _EDGE_SHADES - 1
        ground = bytes([shade]) * HEIGHT
        for x, top in enumerate(_draw_ridge(rng, 70 + 26 * ridge)):
            y = min(HEIGHT - 1, max(0, int(top)))
            edge = shade - int(top % 1 * _EDGE_SHADES)
            columns[x * HEIGHT + y : (x + 1) * HEIGHT] = ground[y:]
            columns[x * HEIGHT + y] = edge
    rows = b"".join(b"\0" + columns[y::HEIGHT] for y in range(HEIGHT))
    chunks = (
        b"IHDR" + struct.pack(">IIBBBBB", WIDTH, HEIGHT, 8, 3, 0, 0, 0),
        b"PLTE" + _make_palette(hue + rng.uniform(-15, 15)),
        b"IDAT" + zlib.compress(rows, 0),
        b"IEND",
    )
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        (len(chunk) - 4).to_bytes(4) + chunk + zlib.crc32(chunk).to_bytes(4) for chunk in chunks
    )


def _draw_ridge(rng: Random, mean_y: float) -> list[float]:
    """Return the ridge's y coordinate in each column, by midpoint displacement."""
    spread = 44.0
    points = [mean_y + spread * (rng.random() - 0.5) for _ in range(6)]
    while len(points) < WIDTH:
        middles = ((a, (a + b) / 2 + spread * (rng.random() - 0.5)) for a, b in pairwise(points))
        points = [y for pair in middles for y in pair] + points[-1:]
        spread *= 0.48
    return points[:WIDTH]


def _make_palette(hue: float) -> bytes:
    horizon = (1.0, 0.91, 0.8)
    zenith = colorsys.hls_to_rgb(hue / 360, 0.84, 0.6)
    ridges = [colorsys.hls_to_rgb(hue / 360, 0.76 - 0.15 * n, 0.32) for n in range(_RIDGES)]
    gradients = [(zenith, horizon, _SKY_SHADES)]
    gradients += [(start, end, _EDGE_SHADES) for start, end in pairwise([horizon, *ridges])]
    return bytes(
        round(255 * (a + (b - a) * step / (steps - 1)))
        for start, end, steps in gradients
        for step in range(steps)
        for a, b in zip(start, end, strict=True)
    )
