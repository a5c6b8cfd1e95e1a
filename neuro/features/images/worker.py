"""The image worker: a sandboxed process that converts one untrusted image at a time.

Importing this module does not load libvips.
"""

from __future__ import annotations

import os
import struct
import sys
from typing import Any, Final

from neuro.features.images import png_color
from neuro.util.worker_jobs import Handler, serve_jobs

HEADER: Final = struct.Struct("<8pI")
"""The header of a job: the output format, and the width or 0 to keep it."""
PIXELS_MAX: Final = 50_000_000
SIDE_PIXELS_MAX: Final = 16_383
"""The limit of WebP. It also bounds memory: a PNG of 8,000,000 by 6 pixels would need 745 MB."""
INPUT_FORMATS: Final = ("jpeg", "png", "webp")

_NICENESS: Final = 10
_SIGNATURES: Final = {
    "jpeg": (b"\xff\xd8\xff", 0),
    "png": (b"\x89PNG", 0),
    "webp": (b"WEBP", 8),
    "avif": (b"ftypavif", 4),
}
_CSS_PIXELS_PER_MM: Final = 72 / 25.4
_RESIZE_OPTIONS: Final = {"height": SIDE_PIXELS_MAX, "size": "down"}
# The qualities give about the same SSIM. The default AVIF effort takes 24 times as long.
_SAVE_OPTIONS: Final[dict[str, dict[str, object]]] = {
    "jpeg": {"Q": 80, "optimize_coding": True, "interlace": True},
    "png": {},
    "webp": {"Q": 82},
    "avif": {"Q": 60, "effort": 0, "compression": "av1", "bitdepth": 8, "subsample_mode": "on"},
}


def detect_format(data: bytes) -> str | None:
    """Return the format that an image's first bytes indicate, or None if it is unknown."""
    return next((name for name, found in _SIGNATURES.items() if data.startswith(*found)), None)


def _load_libvips() -> Any:
    # Above the threshold, libvips would decode into a temporary file.
    os.environ.update(VIPS_CONCURRENCY="1", VIPS_DISC_THRESHOLD="10g")
    import pyvips  # noqa: PLC0415

    pyvips.cache_set_max(0)
    # VIPS_BLOCK_UNTRUSTED would leave the TIFF and HEIF decoders enabled.
    pyvips.operation_block_set("VipsForeignLoad", True)
    for name in INPUT_FORMATS:
        pyvips.operation_block_set(f"VipsForeignLoad{name.title()}Buffer", False)
    return pyvips


def _convert(vips: Any, data: bytes, output_format: str, width: int) -> bytes:
    head = vips.Image.new_from_buffer(data, "", access="sequential")  # Decodes no pixels.
    if head.width * head.height > PIXELS_MAX or max(head.width, head.height) > SIDE_PIXELS_MAX:
        raise ValueError(f"too many pixels: {head.width} by {head.height}")
    is_animated_png = detect_format(data) == "png" and b"acTL" in data[: data.find(b"IDAT")]
    if is_animated_png or head.get_n_pages() > 1:
        raise ValueError("the image is animated")
    if not width and _has_density_correction(head):
        raise ValueError("browsers scale the image by its EXIF resolution")
    data, color_chunks = png_color.detach(data) if detect_format(data) == "png" else (data, b"")
    options = "fail_on=error"  # Browsers ignore the defects that cause only a warning.
    if head.interpretation == "cmyk" and not head.get_typeof("icc-profile-data"):
        image = _cmyk_to_srgb(vips.Image.new_from_buffer(data, options, access="sequential"))
        image = image.thumbnail_image(width or SIDE_PIXELS_MAX, **_RESIZE_OPTIONS)
    else:
        image = vips.Image.thumbnail_buffer(
            data,
            width or SIDE_PIXELS_MAX,
            output_profile="srgb",
            no_rotate=detect_format(data) == "webp",  # Chromium ignores a WebP's orientation.
            option_string=options,  # As a keyword, `fail_on` lets truncated images pass.
            **_RESIZE_OPTIONS,
        )
    if color_chunks:
        return png_color.attach(_save(image, "png"), color_chunks)
    return _save(image, output_format)


def _has_density_correction(image: Any) -> bool:
    """Whether EXIF gives an image another display size than its pixels (HTML section 4.8.4.3.6)."""
    if not image.get_typeof(field := "exif-ifd2-PixelXDimension"):
        return False
    stated = image.get(field).partition(" ")[0]
    scaled = round(image.width * _CSS_PIXELS_PER_MM / image.xres) if image.xres else image.width
    return bool(scaled != image.width and stated == str(scaled))


def _cmyk_to_srgb(image: Any) -> Any:
    """Convert an image without a profile as Chromium does. libvips would assume a print profile."""
    light = image.invert()
    return (light[:3] * light[3] / 255).cast("uchar").copy(interpretation="srgb")


def _save(image: Any, output_format: str) -> bytes:
    save = getattr(image, f"{'heif' if output_format == 'avif' else output_format}save_buffer")
    return bytes(save(keep="none", **_SAVE_OPTIONS[output_format]))


def _load_handler() -> Handler:
    vips = _load_libvips()

    def run_job(header: bytes, data: bytes) -> bytes:
        output_format, width = HEADER.unpack(header)
        try:
            return _convert(vips, data, output_format.decode(), width)
        except vips.Error as error:
            raise ValueError(str(error)) from error

    return run_job


def main() -> int:
    """Convert images until standard input ends, and return the exit code."""
    os.nice(_NICENESS)
    return serve_jobs(_load_handler)


if __name__ == "__main__":
    sys.exit(main())
