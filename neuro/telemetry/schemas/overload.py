"""Overload protection statistics: the response of `GET /api/v1/overload`.

The OpenAPI schema and the per-origin gauges are derived from these classes; see
`neuro.telemetry.stat_declarations`. Class docstrings appear in the admin API reference.
"""

from __future__ import annotations

from typing import Annotated, Literal

from typing_extensions import TypedDict

from neuro.telemetry.stat_declarations import Gauge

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
    overloaded_for_s: Annotated[float | None, "Null if the origin is not overloaded"]
    is_active: Annotated[bool, "Whether the concurrency limit is being enforced"]
    baseline_latency_s: Annotated[
        float | None,
        "Time to first byte under normal load; null until measured",
        Gauge(
            "origin_baseline_latency_seconds",
            "Origin's time to first byte under normal load; 0 until measured",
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
    counts: OverloadCounts


class Overload(TypedDict):
    """Overload protection state of one node."""

    returning: Annotated[int, "Number of returning clients, learned under normal load"]
    origins: list[OriginOverload]
