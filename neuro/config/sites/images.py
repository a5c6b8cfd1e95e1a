"""Schema of `[site.images]`: resizing and format conversion of images."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from neuro.config.option_declaration import option
from neuro.config.sites.conditions import PATHS, KeyProblem
from neuro.config.sites.site_value_types import array
from neuro.config.value_types import DURATION, INTEGER, choice

WIDTH_MAX = 16_383
WIDTH_COUNT_MAX = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class ImagesConfig:
    """Image optimization: resizing by `?width=`, and conversion to AVIF or WebP by `Accept`.

    Each result is cached as a variant of the original URL, and is purged with it. If an image
    cannot be converted, the original is served.
    """

    path: tuple[str, ...] = option(
        PATHS,
        "Paths of the images to optimize. Only those that end in `.jpg`, `.jpeg`, `.png` or "
        "`.webp` are affected. If empty, image optimization is disabled",
        default=(),
        is_public=False,
    )
    widths: tuple[int, ...] = option(
        array(INTEGER, plural="widths", items_max=WIDTH_COUNT_MAX),
        "Widths in pixels that `?width=` can select. Any other value gets the next larger width, "
        "or else the largest. If empty, images are not resized",
        default=(),
        is_public=True,
    )
    formats: tuple[str, ...] = option(
        array(choice("avif", "webp"), plural="formats"),
        "Formats to convert to (`avif`, `webp`), in order of preference. If empty, images keep "
        "their format",
        default=("avif", "webp"),
        is_public=True,
    )
    wait_ms: int = option(
        DURATION,
        "How long a client waits for a conversion. After that, it gets the original with a short "
        "TTL while the conversion continues",
        default=1_000,
        minimum=0,
        maximum=60_000,
        is_public=True,
    )
    timeout_ms: int = option(
        DURATION,
        "Time limit for converting one image",
        default=10_000,
        minimum=100,
        maximum=60_000,
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for an invalid width, or settings that have no effect."""
        for width in self.widths:
            if not 1 <= width <= WIDTH_MAX:
                yield "widths", f"invalid width {width}: expected 1 to {WIDTH_MAX} pixels"
        if self.widths and not self.path:
            yield "widths", '`path` is not set, so no image is resized; add `path = ["/*"]`'
        if self.path and not (self.widths or self.formats):
            yield "formats", "`formats` and `widths` are both empty; set one, or remove `path`"
