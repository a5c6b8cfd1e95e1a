"""What the nodes of a region tell a site's watcher, and what it requests from them.

Times are Unix seconds. Keys are primary cache keys.
"""

from __future__ import annotations

from enum import IntEnum, auto
from typing import NamedTuple


class Hint(NamedTuple):
    """A site may have been edited."""


class Opened(NamedTuple):
    """A logged-in user has opened a page."""

    key: bytes
    client: int


class View(NamedTuple):
    """An anonymous client has got a cached page."""

    key: bytes
    client: int
    weight: int = 1
    """The number of views that this one represents."""
    is_crawler: bool = False
    variant: bytes = b""
    """The header lines that have selected the response, if it varies by more than its coding."""


class Outcome(IntEnum):
    """What a fetch or a lookup has shown about a page."""

    UNCHANGED = auto()
    CHANGED = auto()
    STORED = auto()
    """There was no copy to compare it with."""
    FOUND = auto()
    """It has a copy, and the origin was not contacted."""
    UNUSABLE = auto()
    """It is gone, moved or private, and has no copy now."""
    CACHE_FULL = auto()
    FAILED = auto()
    """Nothing is known, and any copy is still there."""


class Fetched(NamedTuple):
    """The result of a check, or of a fetch that a client has caused."""

    key: bytes
    outcome: Outcome
    node: int = 0
    """The node that has the new copy."""
    born_s: float = 0.0
    ttl_s: float = 0.0
    """The TTL of the new copy, or 0 if there is none."""
    previous_born_s: float = 0.0
    """The birth of the copy that was cached before, or 0."""
    kind: int = 0
    """The content kind of `neuro.engine.cache.change_rates`."""
    tags: bytes = b""
    """The CRC-32 of each cache tag, in 4 bytes."""
    needs_second_rendering: bool = False
    has_new_assets: bool = False
    has_varying_urls: bool | None = None
    redirect: bytes = b""
    """The key of the same site to which the page redirects."""
    problem: str = ""
    """Why the page has no copy, for the operator."""


class Step(IntEnum):
    """The purpose of one of the requests that a check can need."""

    FIRST = auto()
    """An empty response or a refusal leaves the copy as it is."""
    CONTROL = auto()
    """It requests another page without the cache, to see whether the origin refuses the node."""
    CONFIRMATION = auto()
    """It repeats the first request, and accepts any response."""


class Check(NamedTuple):
    """A request to the owner of a key to fetch or revalidate it."""

    key: bytes
    variant: bytes
    is_listed: bool
    only_if_missing: bool
    is_outdated: bool = False
    """Whether the page is known to have changed, if only in another variant."""
    step: Step = Step.FIRST


class Exchange(NamedTuple):
    """The cost and the status of a check's origin request. All are 0 if there was none."""

    duration_s: float = 0.0
    status: int = 0
    retry_after_s: int = 0
    size_bytes: int = 0
    is_empty: bool = False
    """Whether an empty response was discarded."""


class ExpiredCopy(NamedTuple):
    """A copy whose TTL has ended, and that a client requests."""

    key: bytes
    age_s: float
    has_origin_ttl: bool
    """Whether the origin has set the TTL, rather than a rule."""
    is_for_crawler: bool = False


class Decision(IntEnum):
    """How to respond with an `ExpiredCopy`."""

    SERVE = auto()
    """Serve it at once, and revalidate it in the background."""
    SERVE_OUTDATED = auto()
    """Serve it without a revalidation, because other clients already wait for the origin."""
    WAIT = auto()
    BUDGET = auto()
    """Leave the decision to the staleness budget."""


Event = Hint | Opened | View | Fetched
"""The types differ in their number of fields, by which a receiver recognizes each."""
