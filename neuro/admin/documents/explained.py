"""A question about one URL, and what is known about it."""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, TypedDict


class Question(TypedDict):
    """A supposed request: nothing is fetched, and no limit is counted."""

    url: Annotated[str, "http://HOST/PATH?QUERY"]
    method: NotRequired[str]
    fields: NotRequired[
        Annotated[
            list[tuple[str, str]],
            "names and values; without Accept-Encoding that of a browser, with an empty one none",
        ]
    ]
    client: NotRequired[Annotated[str, "its address"]]


class Reasons(TypedDict):
    """What the words of the cache mean."""

    reasons: Annotated[dict[str, str], "the word in the access log, and a sentence"]


class Verdict(TypedDict):
    """What a request would get, and by which rule."""

    word: Annotated[str, "as in the access log; REVALIDATE where the origin will decide"]
    reason: str
    source: str
    why: str
    status: NotRequired[int | None]
    then: NotRequired[Annotated[str | None, "what else happens"]]


class Decision(TypedDict):
    """One that was made about the key."""

    at_ms: int
    word: str
    reason: str
    source: str
    why: str
    status: int | None
    origin: str | None


class ExplainedSite(TypedDict):
    """Which rules count."""

    title: str
    hosts: list[str]
    origin_target: Annotated[str, "what the origin is asked for"]
    rules: Annotated[list[str], "those that are for this path"]


class Selecting(TypedDict):
    """A field by which variants differ."""

    name: str
    value: Annotated[str | None, "in its normal form"]
    because: str


class ExplainedKey(TypedDict):
    """By what the object is found."""

    primary: str
    is_otherwise: NotRequired[Annotated[bool, "asks for another answer than the page"]]
    parameters_kept: NotRequired[list[str]]
    parameters_dropped: NotRequired[list[str]]
    selected_by: NotRequired[list[Selecting]]
    variants_known: NotRequired[int]


class StoredObject(TypedDict):
    """What is stored for this request."""

    status: int
    bytes: int | None
    age_s: int
    filled_at: Annotated[int, "seconds since 1970"]
    tags: list[str]
    flags: list[str]
    fields: list[tuple[str, str]]
    is_filling: bool


class Sum(TypedDict):
    """A line of the sums of RFC 9111 sections 4.2.1 and 4.2.3."""

    name: str
    value_s: int | None
    how: str


class Freshness(TypedDict):
    """Whether it may be served, and why."""

    is_fresh: bool
    lines: list[Sum]


class PurgeOfLate(TypedDict):
    """One that struck the object."""

    at: int
    soft: bool
    by: str


class ExplainedPurge(TypedDict):
    """Purges that concern the object."""

    is_soft_purged: bool
    of_late: list[PurgeOfLate]


class Holders(TypedDict):
    """Who has it."""

    this_node: bool
    peers: list[str] | None


class Advice(TypedDict):
    """What would make more hits."""

    text: Annotated[str, "when it is right"]
    lines: Annotated[list[str], "for the `[[site]]` in the configuration"]


class Explained(TypedDict):
    """What is known about a URL."""

    schema_version: int
    node: str
    now: int
    verdict: Verdict
    line: NotRequired[Annotated[str | None, "where it would stand, while its origin suffers"]]
    asked_with: NotRequired[Annotated[list[tuple[str, str]], "the fields that were supposed"]]
    advice: NotRequired[Advice | None]
    site: ExplainedSite | None
    key: NotRequired[ExplainedKey]
    stored: NotRequired[StoredObject | None]
    freshness: NotRequired[Freshness | None]
    filled_from: NotRequired[str | None]
    storability: NotRequired[
        Annotated[Decision | None, "what became of the last response, and why"]
    ]
    purge: NotRequired[ExplainedPurge]
    uncacheable_for_s: NotRequired[float]
    flight: NotRequired[Annotated[dict[str, Any], "who fetches it, and who waits"]]
    holders: NotRequired[Holders]
    events: NotRequired[
        Annotated[list[Decision], "the last decisions about the key but for plain hits"]
    ]
