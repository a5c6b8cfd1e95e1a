"""What the nodes of a region tell a site's watcher, and what it requests from them.

Times are Unix seconds. Keys are primary cache keys.
"""

from __future__ import annotations

from enum import IntEnum, auto
from typing import Annotated, Final, Literal, NamedTuple

from neuro.cluster.coordination.call_codec import NOT_NEGATIVE, at_most

CHANGES_MAX: Final = 10
Evidence = Literal["page", "assets", "sitemap"]
Age = Annotated[float, NOT_NEGATIVE] | None
"""The seconds since an event, or None if there was none."""


class FoundChange(NamedTuple):
    """A change of a site, as its status shows it."""

    found_at: float
    evidence: Evidence
    key: bytes
    page_count: int


class History(NamedTuple):
    """What a node knows about the past changes of a site."""

    ages_s: tuple[Age, Age, Age, Age] = (None, None, None, None)
    """The fields of its `Cutoffs`. Ages do not depend on the clocks of two nodes being equal."""
    base: bytes = b""
    """The scheme and authority of its checked pages."""
    changes: Annotated[tuple[FoundChange, ...], at_most(CHANGES_MAX)] = ()


class Hint(NamedTuple):
    """A site may have been edited."""


class Gap(NamedTuple):
    """A node has started, or its peers have changed, so hints and orders may have been lost."""

    history: History
    """What the sending node knows about the site's past changes. A watcher that was down may have
    missed them.
    """


class Opened(NamedTuple):
    """A logged-in user has opened a page."""

    key: bytes
    client: int


class View(NamedTuple):
    """An anonymous client has got a public page."""

    key: bytes
    client: int
    weight: int = 1
    """The number of views that this one represents."""
    is_crawler: bool = False
    variant: bytes = b""
    """The header lines that have selected the response, if it varies by more than its coding."""
    is_stale: bool = False
    """Whether the copy had expired."""
    is_cached: bool = True
    """False for the first view of a page that a rule shares. It must not cause a check, because its
    URL may be that of an action.
    """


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
    NOT_STORED = auto()
    """The origin has sent the page, but the disk or a purge has kept it out of the cache."""
    FAILED = auto()
    """Nothing is known, and any copy is still there."""
    ABSENT = auto()
    """It has no copy, and the origin was not contacted."""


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
    digest: int = 0
    """A checksum of the new copy's body, or 0 if that is unknown."""
    variant: int = 0
    """The `hash_variant` of its key. The content coding is part of a variant."""
    validators: int = 0
    """A checksum of its `ETag` and `Last-Modified`."""
    is_edited: bool = False
    """Whether a comparison has found other visible text, apart from a few numbers."""
    is_recurring: bool = False
    has_ignored_difference: bool = False
    needs_second_rendering: bool = False
    has_new_assets: bool = False
    has_varying_urls: bool | None = None
    redirect: bytes = b""
    """The key of the same site to which the page redirects."""
    problem: str = ""
    """Why the page has no copy, for the operator."""
    is_uncacheable: bool = False
    """Whether that reason is a header, which the application's owner can change."""


class Step(IntEnum):
    """The purpose of one of the requests that a check can need."""

    FIRST = auto()
    """The normal request. If the response is empty or a rejection such as 403, the cached copy is
    kept until a second request confirms it.
    """
    CONTROL = auto()
    """A request for another page, which bypasses the cache. It shows whether the origin refuses
    only the first page, or the node altogether.
    """
    CONFIRMATION = auto()
    """A repetition of the first request. Its response counts even if it is empty or a rejection."""
    LOOKUP = auto()
    """It only finds out whether the page has a copy, and does not contact the origin."""


class Check(NamedTuple):
    """A request to the owner of a key to fetch or revalidate it."""

    key: bytes
    variant: bytes
    is_listed: bool
    only_if_missing: bool
    step: Step = Step.FIRST
    digest: int = 0
    """If the new copy has another checksum than this, its other variants are removed."""


class Order(NamedTuple):
    """A watcher's order to remove the copies of a page that a check has replaced."""

    key: bytes
    exempt_node: int = 0
    """The node that has the new copy."""
    digest: int = 0
    """Copies with this checksum are kept."""


class Exchange(NamedTuple):
    """The cost and the status of a check's origin request. All are 0 if there was none."""

    duration_s: float = 0.0
    status: int = 0
    retry_after_s: int = 0
    size_bytes: int = 0
    is_empty: bool = False
    """Whether an empty response was discarded."""


Event = Hint | Gap | Opened | View | Fetched
"""The types differ in their number of fields, by which a receiver recognizes each."""
