"""Schemas for readiness, the rate history, traffic statistics and configuration."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

from neuro.telemetry.schemas.kv_stats import TermChange
from neuro.telemetry.schemas.request_history import HistoryGap

Point = tuple[float, ...]


class Readiness(TypedDict):
    """Whether the node should receive traffic."""

    ready: bool
    reasons: Annotated[list[str], "Stable codes that say why the node is not ready"]
    warnings: NotRequired[
        Annotated[list[str], "Stable codes of problems that do not affect readiness"]
    ]


class NodeHistory(TypedDict):
    """The request rates and latencies of one node, and the leader changes that it has seen."""

    node: int
    points: Annotated[list[Point], "Oldest first; each point has one value per column"]
    terms: list[TermChange]


class History(TypedDict):
    """Request rates and latencies of the last hour, for each member. They survive restarts."""

    schema_version: int
    now: Annotated[int, "Unix time of the query"]
    interval_s: Annotated[int, "Time between points; all nodes use its multiples in Unix time"]
    columns: list[str]
    nodes: Annotated[list[NodeHistory], "The members that have responded"]


class Ranked(TypedDict):
    """Traffic of one URL or host."""

    name: str
    requests: int
    hits: int
    bytes: int


class Costly(TypedDict):
    """Origin time spent on one URL, ignoring its query string."""

    name: str
    taken_s: Annotated[float, "Sum of the times to first byte"]
    requests: int
    cacheable: Annotated[int, "Responses that were cacheable or revalidated a cached response"]


class Missed(TypedDict):
    """A recent cache miss."""

    url: str
    age_s: int
    status: int
    is_cacheable: Annotated[
        bool, "Whether the response was cacheable or revalidated a cached response"
    ]


class SampledTraffic(TypedDict):
    """The fields of `Top` that come from sampled access records."""

    seconds: Annotated[float, "Length of the period"]
    requests: int
    hits: int
    bytes: int
    unnamed: Annotated[int, "Responses that could not be attributed to a URL"]
    urls: list[Ranked]
    hosts: list[Ranked]


class Top(SampledTraffic):
    """The most requested URLs and hosts of the last minutes, estimated from a sample. Totals cover
    all sites."""

    schema_version: int
    costly: Annotated[list[Costly], "URLs with the most origin time; exact, not sampled"]
    missed: Annotated[list[Missed], "Recent misses, newest first"]


class Site(TypedDict):
    """A site of the active configuration."""

    schema_version: int
    name: str
    hosts: Annotated[list[str], "Host names as configured, including wildcards"]
    origins: Annotated[
        list[str], "Origin URLs as in the status document; other sites may use the same origins"
    ]
    recipe: str | None
    public_url: Annotated[str, "The setting of this name; may be empty"]
    has_checks: Annotated[bool, "Whether background checks are on"]


class SiteList(TypedDict):
    """The sites of the active configuration, in its order."""

    sites: list[Site]
    total: Annotated[int, "All sites that match, including those that are not listed"]


class Traffic(TypedDict):
    """Statistics of completed responses. A browser's prefetch counts once it is displayed."""

    requests: int
    bytes: Annotated[int, "Body bytes, including all prefetches and preloads"]
    hits: int
    lookups: Annotated[int, "Responses to requests that could have been served from the cache"]
    status_2xx: int
    status_3xx: int
    status_4xx: int
    status_5xx: int
    mean_s: Annotated[
        float | None, "Mean time from receiving the request headers to sending the last byte"
    ]
    durations: Annotated[
        list[int], "Histogram: responses below 1, 4, 16, 64, 256 and 1,024 ms, then all slower ones"
    ]


class TrafficSite(Traffic):
    """Traffic of one site."""

    name: Annotated[
        str,
        "Empty for traffic that matches no active site, and for sites with too little "
        "traffic to be tracked separately",
    ]


class TrafficNode(Traffic):
    """Traffic of one node."""

    node: int


class TrafficPeriod(Traffic):
    """Traffic of one minute, hour, day or month (UTC)."""

    time: Annotated[int, "Start of the period, Unix time"]
    origin_requests: Annotated[int, "Of all sites"]
    background_requests: Annotated[int, "The part of `origin_requests` that nodes have started"]
    origin_bytes: Annotated[int, "Of all sites"]


class Savings(TypedDict):
    """The misses that each mechanism has avoided, and what that has cost. A time in milliseconds
    values each miss at the time to first byte of its own object."""

    origin_requests: Annotated[int, "All requests to origins, including background requests"]
    background_requests: Annotated[
        int, "Of these, requests that nodes have started themselves, such as checks and prefetches"
    ]
    origin_bytes: Annotated[int, "Bytes received from origins"]
    sitemap_fetches: Annotated[int, "Checks that have stored a page of which there was no copy"]
    sitemap_avoided: Annotated[int, "First views of those pages, on the node that fetched them"]
    sitemap_saved_ms: int
    checks: Annotated[int, "Origin requests of all checks of pages, including `sitemap_fetches`"]
    checks_avoided: Annotated[int, "Expired pages that were served because the site is checked"]
    checks_saved_ms: int
    background_bytes: Annotated[int, "Body bytes of prefetch and refresh-ahead"]
    background_used_bytes: Annotated[int, "Of these, bytes that are known to have been used"]
    learning_cpu_ms: Annotated[int, "CPU time of learning, without training jobs"]
    prefetches: int
    prefetch_avoided: int
    prefetch_saved_ms: int
    refreshes: Annotated[int, "Requests of refresh-ahead"]
    refresh_avoided: int
    refresh_saved_ms: int
    hits_lost: Annotated[int, "Misses caused by fetching an object early"]
    lost_ms: int
    stale_avoided: Annotated[int, "Responses served under a staleness budget"]
    stale_saved_ms: int
    stale_outdated: Annotated[int, "Stale responses whose content had changed"]
    browser_prefetches: Annotated[int, "Pages that were sent to browsers before a click"]
    browser_clicks: Annotated[int, "Of these, pages that were then displayed"]
    browser_bytes: Annotated[int, "Body bytes of `browser_prefetches`"]
    browser_used_bytes: Annotated[int, "Body bytes of `browser_clicks`"]


class SavingsTotal(Savings):
    """Misses avoided and their cost, with the client requests of the same period."""

    requests: int
    avoided: Annotated[int, "Misses that all mechanisms have avoided, minus `hits_lost`"]
    saved_ms: Annotated[int, "Their waiting time, minus `lost_ms`"]


class Analytics(TypedDict):
    """Traffic of the members that respond."""

    schema_version: int
    span: str
    now: Annotated[int, "Unix time of the query"]
    total: Traffic
    savings: Annotated[SavingsTotal, "All sites; restricted to the `node` parameter if given"]
    sites: Annotated[
        list[TrafficSite], "All sites, busiest first; restricted to the `node` parameter if given"
    ]
    nodes: Annotated[
        list[TrafficNode], "Responding nodes; restricted to the `site` parameter if given"
    ]
    points: Annotated[list[TrafficPeriod], "Oldest first; the last period is incomplete"]
    gaps: Annotated[list[HistoryGap], "Members whose counts are missing or incomplete"]


class Setting(TypedDict):
    """One value of the active configuration."""

    path: str
    value: Annotated[str, "`(hidden)` if the setting is not public"]
    source: Annotated[str, "Where the value was set"]
    text: Annotated[str, "Description of the option"]
    is_live: Annotated[bool, "Whether a reload can change it without a restart"]


class Settings(TypedDict):
    """The active configuration."""

    schema_version: int
    settings: list[Setting]


class Change(TypedDict):
    """A changed configuration value. An empty string means that the value is not set."""

    path: str
    old: str
    new: str


class Reload(TypedDict):
    """The result of a configuration reload or of its dry run."""

    applied: bool
    changes: list[Change]
    needs_restart: Annotated[list[str], "Changed keys that take effect only after a restart"]
    errors: Annotated[list[str], "Why the configuration was rejected, with line numbers"]
    warnings: Annotated[list[str], "Why the file differs from the active revision"]


class Restart(TypedDict):
    """A restart that has begun."""

    pid: Annotated[int, "ID of the new worker process"]


class LogLine(TypedDict):
    """One access log entry."""

    node: NotRequired[Annotated[int, "The member that served the request; only with `cluster`"]]
    ts: Annotated[str, "Time at which the request arrived, RFC 3339"]
    client: str | None
    scheme: NotRequired[Literal["http", "https"]]
    host: str
    method: str
    target: str
    protocol: str
    status: int
    bytes: Annotated[int, "Response body size"]
    duration_s: float
    aborted: NotRequired[
        Annotated[bool, "Whether the client disconnected before the response was complete"]
    ]
    cache: Annotated[str, "Cache status, such as `HIT` or `MISS`"]
    reason: str
    causes: NotRequired[
        Annotated[list[str], "Headers and cookies that have prevented caching, each `KIND:NAME`"]
    ]
    fix: NotRequired[
        Annotated[str | None, "The setting that removes the causes, and when it is safe"]
    ]
    referer: str
    user_agent: str
    headers: Annotated[
        list[tuple[str, str]],
        "Request headers that commonly select a variant. For credentials and cookies, only "
        "their presence is shown",
    ]
