"""Figures over time, what is asked for most, and settings."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

from neuro.admin.documents.line import Overload
from neuro.admin.documents.policy import Policy
from neuro.admin.documents.prediction import Prediction
from neuro.admin.documents.status import Status

Point = list[float]


class Readiness(TypedDict):
    """Whether traffic should come."""

    ready: bool
    reasons: Annotated[list[str], "stable words, see below"]
    warnings: NotRequired[Annotated[list[str], "what is missing although traffic may come"]]


class Tier(TypedDict):
    """Points of one length."""

    interval_s: int
    points: Annotated[list[Point], "oldest first, a figure for each column"]


class History(TypedDict):
    """Rates of the last 5 minutes, hour and day; kept over a restart."""

    schema_version: int
    columns: list[str]
    tiers: list[Tier]


class Alert(TypedDict):
    """Something that an operator should know of."""

    level: Literal["error", "warning"]
    text: str
    command: Annotated[str, "shows more, or mends it"]


class LiveEvent(TypedDict):
    """What the dashboard is told every second."""

    now: Annotated[float, "seconds since 1970"]
    points: Annotated[list[Point | None], "the last of each resolution of the history"]
    alerts: list[Alert]
    status: Status
    prediction: Prediction
    overload: NotRequired[Overload]
    policy: NotRequired[Annotated[Policy | None, "null or absent: the node decides nothing"]]


class Ranked(TypedDict):
    """A URL or a host, and how much it was asked for."""

    name: str
    requests: int
    hits: int
    bytes: int


class Costly(TypedDict):
    """A URL without its query, and what origins did for it."""

    name: str
    taken_s: Annotated[float, "from requests to the heads of answers, together"]
    requests: int
    cacheable: Annotated[int, "answers that could be stored, or confirmed what is"]


class Missed(TypedDict):
    """A URL for which a client had an origin asked."""

    url: str
    age_s: int
    status: int
    is_cacheable: Annotated[bool, "the answer could be stored, or confirmed what is"]


class Top(TypedDict):
    """What was asked for most in the last minutes, by a sample; the sums are of all sites."""

    schema_version: int
    seconds: float
    requests: int
    hits: int
    bytes: int
    unnamed: Annotated[int, "answers that cannot be told apart"]
    urls: list[Ranked]
    hosts: list[Ranked]
    costly: Annotated[list[Costly], "what took most of the origins' time, exact"]
    missed: Annotated[list[Missed], "the last misses, the newest first"]


class Site(TypedDict):
    """One that is in force."""

    schema_version: int
    name: str
    hosts: Annotated[list[str], "as they are configured, with their `*`"]
    origins: Annotated[list[str], "as the status document calls them; other sites may share them"]


class Traffic(TypedDict):
    """Finished answers."""

    requests: int
    bytes: Annotated[int, "of bodies"]
    hits: int
    lookups: Annotated[int, "answers that the cache could have given"]
    status_2xx: int
    status_3xx: int
    status_4xx: int
    status_5xx: int
    mean_s: Annotated[float | None, "from the request's head to the last byte"]
    durations: Annotated[list[int], "answers below 1, 4, 16, 64, 256 and 1,024 ms, and the others"]


class TrafficSite(Traffic):
    """Those of one site."""

    name: Annotated[str, "empty: of no site in force, or of sites that are too quiet to be kept"]


class TrafficNode(Traffic):
    """Those of one node."""

    node: int


class TrafficPeriod(Traffic):
    """Those of a minute, an hour, or a day or month of UTC."""

    time: Annotated[int, "its start, in seconds since 1970"]


class Analytics(TypedDict):
    """What the nodes of the group have answered; the others' newest minute is not in it yet."""

    schema_version: int
    span: str
    total: Traffic
    sites: Annotated[list[TrafficSite], "all of them, the busiest first; of `node` if one is named"]
    nodes: Annotated[list[TrafficNode], "all of them; for `site` if one is named"]
    points: Annotated[list[TrafficPeriod], "the oldest first; the last one is running"]


class Setting(TypedDict):
    """A value in force."""

    path: str
    value: Annotated[str, "credentials are hidden"]
    source: Annotated[str, "what set it"]
    text: Annotated[str, "what it is for"]
    is_live: Annotated[bool, "a reload changes it"]


class Settings(TypedDict):
    """The configuration in force."""

    schema_version: int
    settings: list[Setting]


class Change(TypedDict):
    """Of a value; an empty text is none."""

    path: str
    old: str
    new: str


class Reload(TypedDict):
    """What a reload did, or would do."""

    applied: bool
    changes: list[Change]
    needs_restart: Annotated[list[str], "paths that changed and wait for one"]
    errors: Annotated[list[str], "why nothing was changed"]
    warnings: Annotated[list[str], "what is set for nothing"]
