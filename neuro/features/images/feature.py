"""Connects image conversion to the engine's fetches."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.edge.feature import Feature
from neuro.features.images.image_queries import ImageQueries
from neuro.features.images.status import ImageStats

if TYPE_CHECKING:
    from collections.abc import (
        Iterator,
    )

    from neuro.edge.service import EdgeService
    from neuro.telemetry.stat_declarations import Stats


class ImageFeature(Feature):
    """Image optimization for all sites of a node."""

    def __init__(self, edge: EdgeService) -> None:
        self.queries = ImageQueries(edge.engine, edge.queries)
        self.request_services = (self.queries,)

    def read_metrics(self) -> Iterator[Stats]:
        yield ImageStats, self.queries.stats()
