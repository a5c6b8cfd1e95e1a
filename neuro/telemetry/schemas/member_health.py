"""Health of the cluster's members: the `members` field of `GET /api/v1/status`, and its metrics.

`neuro.server.reports.member_health` computes the values.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal, NotRequired, TypedDict, get_args

from neuro.telemetry.stat_declarations import (
    Gauge,
    Nested,
    encode_state,
)

MemberRole = Literal["leader", "voter", "learner", "node"]
MemberState = Literal["up", "down", "draining", "lagging", "no_origin", "unknown"]
STATES: Final = get_args(MemberState)


class MemberHealth(TypedDict):
    """The health of one cluster member."""

    node: int
    role: Annotated[MemberRole, "The Raft role, or `node` in a cluster without Raft"]
    state: Annotated[
        MemberState,
        "`down`: its lease has ended. `draining`: "
        "drained or shutting down. `lagging`: not ready, behind or unreachable. `no_origin`: it "
        "reaches no origin, or not one that another member reaches. `unknown`: the responding "
        "node has no current information",
        Gauge(
            "member_state",
            f"1 for the current state of the member, 0 for the others: {', '.join(STATES)}",
            by="state",
            read=lambda member: encode_state(member["state"], STATES),
        ),
    ]
    reasons: Annotated[
        list[str],
        "Why it is draining or lagging: codes of `/readyz`, `purges_behind`, `log_behind`, "
        "`cluster_port_unreachable` or `peer_port_unreachable`",
    ]
    unreachable_origins: Annotated[list[str], "The origins that cause `no_origin`, at most 32"]
    down_sites: NotRequired[Annotated[list[str], "Its sites that respond with 503, at most 8"]]
    region: Annotated[
        str | None,
        Gauge(
            "member_info",
            "Always 1; the labels describe the member",
            by=("region", "version"),
            read=lambda member: {(member["region"] or "", member["version"] or ""): 1},
        ),
    ]
    version: Annotated[str | None, "Null for a build that does not report it"]
    dns: Annotated[str | None, "Its state in the DNS zone; null if it is not in a zone"]
    last_seen_s: Annotated[
        float | None,
        "Time since it last held a lease, or since its last message to this Raft leader; "
        "null if unknown",
        Gauge("member_last_seen_seconds", "Time since the last sign of life of the member"),
    ]


class MemberStats(TypedDict):
    """The health of all members, as seen by this node."""

    members: Annotated[list[MemberHealth], Nested(MemberHealth, by="member", key="node")]
    problem_count: Annotated[
        int, Gauge("cluster_problems", "Reasons why `ctl health --cluster` fails; 0 if healthy")
    ]
