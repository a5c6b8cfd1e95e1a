"""Per-origin counters that Python keeps, in addition to those of the engine."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any


@dataclass(slots=True)
class UpstreamStats:
    """Cumulative request, error and health check counters of one origin."""

    requests: int = 0
    probes: int = 0
    probe_failures: int = 0
    errors: dict[str, int] = field(default_factory=dict)  # By error code (neuro.errors).

    def count_error(self, code: str, count: int = 1) -> None:
        """Count failed origin requests by error code."""
        self.errors[code] = self.errors.get(code, 0) + count

    def add_to(self, engine_stats: dict[str, Any]) -> dict[str, Any]:
        """Merge these counters with the engine's `nc_origin_stats`, and return the result for
        metrics.
        """
        stats = engine_stats | asdict(self)
        stats["requests"] += engine_stats["miss_requests"]
        return stats
