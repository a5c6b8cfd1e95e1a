"""What was counted on the way to an origin, by Python; the engine counts what it sees itself.

Owns: plain counters of one origin, for the metrics page. Never: formatting, rates, resets.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any

from neuro.errors import TurnedAway


@dataclass(slots=True)
class UpstreamStats:
    """Counters since the start."""

    requests: int = 0
    retries: int = 0
    failovers: int = 0  # requests that came here after another origin had failed
    retries_refused: int = 0  # for want of budget
    breaker_opens: int = 0
    probes: int = 0
    probe_failures: int = 0
    taken_from_clients: int = 0  # connections that slow clients held while others waited
    errors: dict[str, int] = field(default_factory=dict)  # by code of neuro.errors
    turned_away: int = 0  # of `requests`; the origin has heard nothing of them
    told_requests: int = 0  # the others, at most: a counter never falls

    def count_error(self, code: str) -> None:
        """One more failure of this kind."""
        if code == TurnedAway.code:
            self.turned_away += 1
        else:
            self.errors[code] = self.errors.get(code, 0) + 1

    def add_to(self, counted: dict[str, Any]) -> dict[str, Any]:
        """Together with the engine's (nc_origin_stats), for the metrics page."""
        figures = counted | asdict(self)
        del figures["told_requests"], figures["turned_away"]
        self.told_requests = max(self.told_requests, self.requests - self.turned_away)
        figures["requests"] = self.told_requests + counted["alone"]
        for name in ("retries", "taken_from_clients"):
            figures[name] += counted[name]
        return figures
