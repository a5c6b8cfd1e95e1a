"""A question about one URL, and what is known about it."""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, TypedDict


class ExplainRequest(TypedDict):
    """A supposed request: nothing is fetched, and no limit is counted."""

    url: Annotated[str, "http://HOST/PATH?QUERY"]
    method: NotRequired[str]
    headers: NotRequired[
        Annotated[
            list[tuple[str, str]],
            "names and values; without Accept-Encoding that of a browser, with an empty one none",
        ]
    ]
    client: NotRequired[Annotated[str, "its address"]]


class Reasons(TypedDict):
    """What the words of the cache mean."""

    reasons: Annotated[dict[str, str], "the word in the access log, and a sentence"]


class Decision(TypedDict):
    """What a request would get, and by which rule."""

    cache_status: Annotated[str, "as in the access log; REVALIDATE where the origin will decide"]
    reason: str
    source: str
    explanation: str
    status: NotRequired[int | None]
    then: NotRequired[Annotated[str | None, "what else happens"]]


class CacheEvent(TypedDict):
    """One that was made about the key."""

    at_ms: int
    cache_status: str
    reason: str
    source: str
    explanation: str
    status: int | None
    origin: str | None


class ExplainedSite(TypedDict):
    """Which rules count."""

    title: str
    hosts: list[str]
    origin_target: Annotated[str, "what the origin is asked for"]
    rules: Annotated[list[str], "those that are for this path"]


class SelectingHeader(TypedDict):
    """A field by which variants differ."""

    name: str
    value: Annotated[str | None, "in its normal form"]
    because: str


class ExplainedKey(TypedDict):
    """By what the object is found."""

    primary: str
    has_implicit_vary: NotRequired[Annotated[bool, "asks for another answer than the page"]]
    parameters_kept: NotRequired[list[str]]
    parameters_dropped: NotRequired[list[str]]
    selected_by: NotRequired[list[SelectingHeader]]
    variants_known: NotRequired[int]


class StoredObject(TypedDict):
    """What is stored for this request."""

    status: int
    bytes: int | None
    age_s: int
    filled_at: Annotated[int, "seconds since 1970"]
    tags: list[str]
    flags: list[str]
    headers: list[tuple[str, str]]
    is_filling: bool


class FreshnessTerm(TypedDict):
    """A line of the sums of RFC 9111 sections 4.2.1 and 4.2.3."""

    name: str
    value_s: int | None
    how: str


class Freshness(TypedDict):
    """Whether it may be served, and why."""

    is_fresh: bool
    lines: list[FreshnessTerm]


class RecentPurge(TypedDict):
    """One that struck the object."""

    at: int
    soft: bool
    by: str


class ExplainedPurge(TypedDict):
    """Purges that concern the object."""

    is_soft_purged: bool
    recent: list[RecentPurge]


class Holders(TypedDict):
    """Who has it."""

    this_node: bool
    peers: list[str] | None


class Advice(TypedDict):
    """What would make more hits."""

    text: Annotated[str, "when it is right"]
    lines: Annotated[list[str], "for the `[[site]]` in the configuration"]


class ExplainResponse(TypedDict):
    """What is known about a URL."""

    schema_version: int
    node: str
    now: int
    decision: Decision
    overload: NotRequired[Annotated[str | None, "where it would stand, while its origin suffers"]]
    request_headers: NotRequired[Annotated[list[tuple[str, str]], "the fields that were supposed"]]
    advice: NotRequired[Advice | None]
    site: ExplainedSite | None
    key: NotRequired[ExplainedKey]
    stored: NotRequired[StoredObject | None]
    freshness: NotRequired[Freshness | None]
    filled_from: NotRequired[str | None]
    storability: NotRequired[
        Annotated[CacheEvent | None, "what became of the last response, and why"]
    ]
    purge: NotRequired[ExplainedPurge]
    uncacheable_for_s: NotRequired[float]
    fetch: NotRequired[Annotated[dict[str, Any], "who fetches it, and who waits"]]
    holders: NotRequired[Holders]
    events: NotRequired[
        Annotated[list[CacheEvent], "the last decisions about the key but for plain hits"]
    ]
