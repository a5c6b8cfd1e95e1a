"""Health of the cluster's members: the `members` field of `GET /api/v1/status`, and its metrics.

`neuro.server.reports.member_health` computes the values.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, Literal, TypedDict, get_args

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry.stat_declarations import Gauge, export_labeled_stats

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from prometheus_client.metrics_core import Metric

MemberRole = Literal["leader", "voter", "learner", "witness", "node"]
MemberState = Literal["up", "down", "draining", "lagging", "no_origin", "unknown"]
STATES: Final = get_args(MemberState)


class MemberHealth(TypedDict):
    """The health of one cluster member."""

    node: int
    role: Annotated[MemberRole, "The Raft role, or `node` in a cluster without Raft"]
    state: Annotated[
        MemberState,
        "`down`: its lease has ended, or a witness does not respond to the leader. `draining`: "
        "drained or shutting down. `lagging`: starting, or behind the cluster. `no_origin`: it "
        "reaches no origin, or not one that another member reaches. `unknown`: the responding "
        "node has no current information",
    ]
    reasons: Annotated[
        list[str],
        "Why it is draining or lagging: codes of `/readyz`, `purges_behind` or `log_behind`",
    ]
    unreachable_origins: Annotated[list[str], "The origins that cause `no_origin`, at most 32"]
    region: str | None
    version: Annotated[str | None, "Null for a witness and for a build that does not report it"]
    dns: Annotated[str | None, "Its state in the DNS zone; null if it is not in a zone"]
    last_seen_s: Annotated[
        float | None,
        "Time since its last lease renewal or Raft message; null if none was observed",
        Gauge("member_last_seen_seconds", "Time since the last sign of life of the member"),
    ]


class MemberCollector(Collector):
    """Prometheus collector for the health of all members, as seen by this node."""

    def __init__(self, list_members: Callable[[], Sequence[MemberHealth]]) -> None:
        self._list_members = list_members

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that the registry does not collect at registration."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the state, description and last contact of each member."""
        members = {str(row["node"]): row for row in self._list_members()}
        states = GaugeMetricFamily(
            "neurocache_member_state",
            f"1 for the current state of the member, 0 for the others: {', '.join(STATES)}",
            labels=["member", "state"],
        )
        info = GaugeMetricFamily(
            "neurocache_member_info",
            "Always 1; the labels describe the member",
            labels=["member", "region", "version"],
        )
        for member, row in members.items():
            info.add_metric([member, row["region"] or "", row["version"] or ""], 1)
            for state in STATES:
                states.add_metric([member, state], row["state"] == state)
        yield states
        yield info
        yield from export_labeled_stats(MemberHealth, "member", members)
