"""Per-origin counters that Python keeps, in addition to those of the engine."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from neuro.telemetry.schemas.counters import EngineOriginStats, PoolStats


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

    def add_to(self, engine_stats: EngineOriginStats, queued_count: int) -> PoolStats:
        """Merge these counters with the engine's `nc_origin_stats`, and return the result for
        metrics.
        """
        return {
            **engine_stats,
            "requests": self.requests + engine_stats["miss_requests"],
            # Python sends only health checks to an origin, so all of its requests are background.
            "background_requests": self.requests + engine_stats["background_requests"],
            "queued_requests": queued_count,
            "probes": self.probes,
            "probe_failures": self.probe_failures,
            "errors": dict(self.errors),
        }
