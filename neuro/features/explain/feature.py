"""Offers `ctl explain`, and the explanations of cache misses in the request history."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.edge.feature import Feature
from neuro.features.explain.config_suggestions import suggest_for_miss
from neuro.features.explain.reason_codes import REASONS
from neuro.features.explain.request_dry_run import Explainer

if TYPE_CHECKING:
    from collections.abc import (
        Sequence,
    )

    from neuro.telemetry.miss_causes import Suggestion


class ExplainFeature(Explainer, Feature):
    """The explanations of a node. Other features contribute to them through the constructor."""

    routes = ("neuro.features.explain.routes",)

    def explain_miss(
        self, path: str, reason: str, causes: Sequence[str], status: int
    ) -> tuple[str, Suggestion]:
        """Return the meaning of a miss's reason code, and the setting that would avoid it."""
        text = REASONS[reason].text if reason in REASONS else ""
        return text, suggest_for_miss(path, reason, causes, status)
