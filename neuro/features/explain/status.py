"""Schemas of the explain endpoint, which reports how a request for a URL would be handled."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from neuro.telemetry.schemas.page_checks import PageCheck


class Reasons(TypedDict):
    """Explanations of the reasons in the access log and in `Cache-Status`."""

    reasons: Annotated[dict[str, str], "Explanation by reason"]


class Decision(TypedDict):
    """How the request would be handled, and which rule decides it."""

    cache_status: Annotated[
        str,
        "Cache status as in the access log, or `REVALIDATE` if the result depends on the "
        "origin's response",
    ]
    reason: Annotated[str, "Reason as in the access log"]
    source: Annotated[str, "RFC section or configuration key that defines the rule"]
    explanation: Annotated[str, "The reason as a sentence"]
    status: NotRequired[
        Annotated[int | None, "HTTP status, if it is known without contacting the origin"]
    ]
    then: NotRequired[Annotated[str | None, "Further action, such as a background revalidation"]]
    forward: NotRequired[Annotated[str | None, "The `fwd` parameter of `Cache-Status`"]]


class CacheEvent(TypedDict):
    """A past caching decision for this cache key."""

    at_ms: Annotated[int, "Unix time in milliseconds"]
    cache_status: Annotated[
        str, "Cache status as in the access log, or a storage event such as `STORED`"
    ]
    reason: str
    source: Annotated[str, "RFC section or configuration key that defines the rule"]
    explanation: Annotated[str, "The reason as a sentence"]
    status: int | None
    origin: str | None
    causes: Annotated[
        list[str], "Headers and cookies that have prevented caching, each `KIND:NAME`"
    ]


class RulePosition(TypedDict):
    """The fields of `ExplainedRule` that locate a rule in the configuration."""

    table: Annotated[str, "Table below `[[site]]`, such as `ttl`, or a setting of the node"]
    index: Annotated[int, "Position among the site's rules in that table, from 0"]
    name: Annotated[str, "The table or setting as it is written, such as `[[site.ttl]]`"]
    location: Annotated[str | None, "`FILE:LINE`, `revision N:LINE`, a flag or a variable"]


class ExplainedRule(RulePosition):
    """A site rule whose conditions on the request match."""

    summary: Annotated[str, "The rule's mode or action and its paths; may be empty"]
    responds: Annotated[bool, "Whether this rule sends the response"]
    note: Annotated[str | None, "Whether the rule applies to the response, or only to misses"]


class ExplainedSite(TypedDict):
    """The site that serves the URL."""

    title: str
    hosts: list[str]
    origins: Annotated[list[str], "Origins for this request: its route's, or the site's"]
    origin_target: Annotated[str, "Path and query sent to the origin"]
    bucket: Annotated[str | None, "The request to the S3 bucket, if the origin is one"]
    rules: Annotated[list[ExplainedRule], "Matching rules, in the order in which they are tested"]


class SelectingHeader(TypedDict):
    """A request header that selects a variant."""

    name: str
    value: Annotated[str | None, "Normalized value; null if the request does not have the header"]
    because: Annotated[str, "Why the header is part of the key, such as `Vary` or `site.key`"]


class ExplainedKey(TypedDict):
    """The cache key of the request."""

    primary: Annotated[str, "Primary cache key"]
    has_implicit_vary: NotRequired[
        Annotated[
            bool,
            "Whether the request has a separate key because it is an XHR, JSON or prefetch request",
        ]
    ]
    parameters_kept: NotRequired[Annotated[list[str], "Query parameters that are part of the key"]]
    parameters_dropped: NotRequired[Annotated[list[str], "Query parameters that are ignored"]]
    cookies_removed: NotRequired[
        Annotated[list[str], "Names of the cookies that a shared response is fetched without"]
    ]
    selected_by: NotRequired[list[SelectingHeader]]
    variants_known: NotRequired[Annotated[int, "Number of known variants of this key"]]
    unkeyed: NotRequired[Annotated[list[str], "Unknown request headers that are not in the key"]]
    made_of: NotRequired[Annotated[str, "How the key is derived; only for the object API"]]


class StoredObject(TypedDict):
    """The cached response for the request."""

    status: int
    bytes: Annotated[int | None, "Body size"]
    age_s: int
    filled_at: Annotated[int, "Unix time at which the response was received"]
    tags: list[str]
    flags: list[str]
    headers: Annotated[list[tuple[str, str]], "Stored response headers as name and value pairs"]
    is_filling: Annotated[bool, "Whether the body is still being received"]
    key: str
    is_variant: bool
    slice_bytes: Annotated[int | None, "Null unless the body is stored in slices"]
    content_hash: str | None
    validators: Annotated[dict[str, str | None], "`etag` and `last-modified`"]
    groups: Annotated[list[str], "Cache groups (RFC 9875)"]
    cache_control: Annotated[dict[str, str], "The headers that control caching, by name"]


class StoredVariant(TypedDict):
    """One cached variant of the URL."""

    headers: Annotated[
        list[tuple[str, str]],
        "Request headers that select it. A value is `(absent)` for a missing header, and "
        "`(hidden)` if it could be another client's credential",
    ]
    status: int
    bytes: Annotated[int | None, "Body size"]
    ttl_s: Annotated[int, "Remaining freshness lifetime; 0 or less if it is stale"]


class FreshnessTerm(TypedDict):
    """One term of the freshness and age calculation of RFC 9111 sections 4.2.1 and 4.2.3."""

    name: str
    value_s: Annotated[int | None, "Null if unknown"]
    how: Annotated[str, "Formula or source of the value"]


class Freshness(TypedDict):
    """Whether the cached response is fresh, with the calculation."""

    is_fresh: bool
    lines: list[FreshnessTerm]


class RecentPurge(TypedDict):
    """A recent purge that matches the object."""

    at: Annotated[int, "Unix time"]
    soft: bool
    by: Annotated[str, "Who requested the purge"]


class ExplainedPurge(TypedDict):
    """Purges that affect the object."""

    is_soft_purged: bool
    recent: list[RecentPurge]


class FetchState(TypedDict):
    """Whether an origin fetch is in progress, and how many requests wait for it."""

    is_fetching: bool
    waiting: int
    filling: Annotated[int, "Responses that are being stored"]


class Holders(TypedDict):
    """Nodes that have the object cached."""

    this_node: bool
    owner: Annotated[str | None, "Node that owns the key; null if it is this node"]
    peers: Annotated[
        list[str] | None, "Other nodes known to have it; null if the node does not share its cache"
    ]


class EvictionState(TypedDict):
    """What the eviction policy knows about a cached object, and what it has decided."""

    access_count: Annotated[
        int, "Requests on this node, including those for earlier versions. A lower bound above 31"
    ]
    fetch_time_ms: Annotated[float | None, "Duration of the last fetch; null for an upload"]
    lease: Annotated[
        float,
        "Until the next review, the object may displace others that are worth this share of its "
        "own miss cost. 0 if the policy has granted nothing, or if the formula decides",
    ]
    is_released: Annotated[bool, "Whether it is evicted when its space is needed, unless it is hit"]


class Advice(TypedDict):
    """A configuration change that would increase the hit ratio."""

    text: Annotated[str, "When the change is appropriate"]
    lines: Annotated[list[str], "TOML lines to add to the `[[site]]` table"]


class KeyState(TypedDict):
    """The fields of `ExplainResponse` that describe the recent history of a cache key."""

    filled_from: NotRequired[str | None]
    storability: NotRequired[
        Annotated[CacheEvent | None, "Whether the last origin response was stored, and why"]
    ]
    purge: NotRequired[ExplainedPurge]
    ignored_regions: NotRequired[
        Annotated[list[str], "Regions of the page whose last differences did not count as a change"]
    ]
    check: NotRequired[
        Annotated[PageCheck | None, "Null without background checks, or if their node is missing"]
    ]
    uncacheable_for_s: NotRequired[
        Annotated[float, "Remaining hit-for-miss time, during which requests are not collapsed"]
    ]
    fetch: NotRequired[FetchState]
    holders: NotRequired[Holders]
    eviction: NotRequired[Annotated[EvictionState | None, "Null if the object is not cached"]]
    events: NotRequired[
        Annotated[
            list[CacheEvent],
            "Up to 8 recent decisions for this key, excluding plain hits. Kept in memory for "
            "the 4,096 most recent keys",
        ]
    ]


class Explanation(KeyState):
    """The fields of `ExplainResponse` that the explainer reports."""

    schema_version: int
    now: Annotated[int, "Unix time"]
    decision: Decision
    request_headers: NotRequired[
        Annotated[list[tuple[str, str]], "Request headers that were assumed"]
    ]
    causes: NotRequired[
        Annotated[
            list[str],
            "Headers and cookies that prevent caching for this request or, if there are none, "
            "for the last one that went to the origin; each `KIND:NAME`",
        ]
    ]
    advice: NotRequired[Advice | None]
    site: ExplainedSite | None
    key: NotRequired[ExplainedKey]
    stored: NotRequired[
        Annotated[StoredObject | None, "Null if no response is cached for this request"]
    ]
    variants: NotRequired[
        Annotated[list[StoredVariant], "The oldest and newest variants on this node, up to 32"]
    ]
    freshness: NotRequired[Freshness | None]


class ExplainResponse(Explanation):
    """The cache state of a URL, and how a request for it would be handled."""

    node: str
