"""Metrics of image conversion."""

from __future__ import annotations

from typing import Annotated, TypedDict

from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
)


class ImageStats(TypedDict):
    """Counters of image conversion."""

    image_results: Annotated[
        dict[str, int],
        Counter(
            "image_conversions",
            "Attempted image conversions; the original is served unless the result is `converted`",
            by="result",
        ),
    ]
    image_saved_bytes: Annotated[
        int, Counter("image_saved_bytes", "Bytes removed from images, once per conversion")
    ]
    image_queue_bytes: Annotated[
        int, Gauge("image_queue_bytes", "Bytes of images held for conversion")
    ]
    image_worker_starts: Annotated[
        int, Counter("image_worker_starts", "Starts of the image worker process")
    ]
