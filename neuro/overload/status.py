"""Overload protection statistics: the response of `GET /api/v1/overload`.

The OpenAPI schema and the metrics are derived from these classes; see
`neuro.telemetry.stat_declarations`. Class docstrings appear in the admin API reference.
"""

from __future__ import annotations

from functools import reduce
from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from neuro.telemetry.schemas.counters import ORIGINS_MAX
from neuro.telemetry.stat_declarations import (
    OTHER,
    Counter,
    Gauge,
    Nested,
    add_stats,
)

OverloadMode = Literal["auto", "dry-run", "off"]


class OverloadCounts(TypedDict):
    """Client requests that arrived while the origin was overloaded, since the node started."""

    requests: Annotated[int, "Requests that entered admission control; cache hits never do"]
    queued: Annotated[int, "Requests admitted after waiting in the queue"]
    waiting_page: Annotated[int, "Requests that got the waiting page"]
    challenged: Annotated[int, "Requests that got the proof-of-work challenge"]
    retried: Annotated[
        int, "Requests of clients that retried after a 503, including non-browser clients"
    ]
    shed: Annotated[
        int,
        "Requests that got a 503 without the waiting page: non-browser clients and subresources",
    ]
    returning: Annotated[int, "Requests of returning clients"]
    returning_delayed: Annotated[
        int, "Requests of returning clients that waited more than 1 s or got a 503"
    ]
    would_shed: Annotated[int, "In dry-run mode: requests of new clients that would have been shed"]


class OriginOverload(TypedDict):
    """Overload protection state of one origin."""

    url: str
    mode: OverloadMode
    overloaded_for_s: Annotated[
        float | None,
        "Null if the origin is not overloaded",
        Gauge(
            "origin_overloaded",
            "1 while the origin is overloaded; for `(other)`, while any of those origins is",
            read=lambda origin: origin["overloaded_for_s"] is not None,
        ),
    ]
    is_active: Annotated[bool, "Whether the concurrency limit is being enforced"]
    baseline_latency_s: Annotated[
        float | None,
        "Time to first byte under normal load; null until measured",
        Gauge(
            "origin_baseline_latency_seconds",
            "Origin's time to first byte under normal load; 0 until measured",
            read=lambda origin: origin["baseline_latency_s"] or 0,
        ),
    ]
    page_baseline_s: Annotated[
        float | None, "Baseline latency of pages, up to 1 s; null until measured"
    ]
    latency_s: Annotated[float | None, "Recent time to first byte"]
    responses_per_s: float
    concurrency_limit: Annotated[
        int | None,
        "Maximum concurrent requests to the origin; null while no limit is enforced",
        Gauge(
            "origin_concurrency_limit",
            "Concurrency limit of the origin; 0 while no limit is enforced",
            read=lambda origin: origin["concurrency_limit"] or 0,
        ),
    ]
    in_flight: int
    waiting: Annotated[
        int,
        "Requests in the queue",
        Gauge(
            "origin_queued_requests",
            "Requests waiting for a concurrency slot or a connection to the origin",
        ),
    ]
    counts: Annotated[
        OverloadCounts,
        Counter(
            "overload_requests",
            "Client requests while the origin was overloaded. `requests` is the total; the other "
            "results overlap and are described under `OverloadCounts` in the admin API reference",
            by="result",
        ),
    ]


def _merge_origins(origins: list[OriginOverload]) -> OriginOverload:
    """Merge origins into one that is overloaded if any is, with the highest baseline."""
    times_s = [origin["overloaded_for_s"] for origin in origins]
    return {
        **origins[0],  # For the fields that are not exported.
        "url": OTHER,
        "overloaded_for_s": max((each for each in times_s if each is not None), default=None),
        "baseline_latency_s": max(origin["baseline_latency_s"] or 0 for origin in origins),
        "concurrency_limit": sum(origin["concurrency_limit"] or 0 for origin in origins),
        "waiting": sum(origin["waiting"] for origin in origins),
        "counts": reduce(add_stats, (origin["counts"] for origin in origins)),
    }


def _limit_origins(overload: Overload) -> list[OriginOverload]:
    named, others = overload["origins"][:ORIGINS_MAX], overload["origins"][ORIGINS_MAX:]
    return [*named, _merge_origins(others)] if others else named


class Overload(TypedDict):
    """Overload protection state of one node."""

    returning: Annotated[int, "Number of returning clients, learned under normal load"]
    origins: Annotated[
        list[OriginOverload], Nested(OriginOverload, by="origin", key="url", read=_limit_origins)
    ]


class OverloadStats(Overload):
    """The state of one node, with the counter that only the metrics show."""

    shed: Annotated[
        int,
        Counter(
            "overload_shed",
            "Requests shed with 503 by overload protection, including waiting pages",
        ),
    ]


class OverloadFields(TypedDict):
    """The fields that overload protection adds to the dashboard's event."""

    overload: NotRequired[Overload]
