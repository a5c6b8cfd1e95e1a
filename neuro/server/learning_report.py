"""A node's reply to the query for the Learning page, which any member may send."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from neuro.learning.navigation_report import list_links, list_predictions, list_starts

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from neuro.learning.status.report import NodeLearning
    from neuro.learning.tuning.service import TuningService
    from neuro.server.edge_service import EdgeService


async def query_learning(
    node: int, edge: EdgeService, policy: TuningService, parameters: Mapping[str, str]
) -> AsyncGenerator[str, None]:
    """Yield an empty string, and then a member's reply with its `NodeLearning`.

    Args:
        parameters: `start` is the cache key of the graph's first page, or empty for the default.
    """
    yield ""
    report: NodeLearning = {
        "node": node,
        "accuracy": None,
        "starts": [],
        "links": [],
        "predictions": [],
        "decisions": policy.describe()["learning"]["savings"],
    }
    if edge.prediction is not None and (predictor := edge.prediction.predictor).is_enabled:
        urls, key = predictor.navigation.urls, parameters.get("start", "")
        report["accuracy"] = predictor.describe()
        report["predictions"] = list_predictions(predictor.navigation)
        report["starts"] = [page.key.decode("latin-1") for page in list_starts(urls)]
        key = key or next(iter(report["starts"]), "")
        if key and (start := predictor.objects.find(key.encode("latin-1", "replace"))):
            report["links"] = list_links(urls, start)
    yield json.dumps([report, None])
