"""The messages between the nodes of a region and a site's *watcher*, which is the node that
schedules the background requests that check the site's pages for changes.

The nodes report edits, page views and fetches. The watcher requests checks, and the removal of old
copies. Times are Unix seconds. Keys are primary cache keys, which name a URL without a variant.
"""

from __future__ import annotations

from enum import IntEnum, auto
from typing import Annotated, Final, Literal, NamedTuple

from neuro.cluster.coordination.call_codec import NOT_NEGATIVE, at_most

CHANGES_MAX: Final = 10
Evidence = Literal["page", "assets", "sitemap"]
Age = Annotated[float, NOT_NEGATIVE] | None
"""The seconds since an event, or None if the event has never happened."""


class FoundChange(NamedTuple):
    """An edit or deployment of a site that the background checks have detected, as `ctl site
    status` lists it.
    """

    found_at: float
    evidence: Evidence
    key: bytes
    page_count: int


class History(NamedTuple):
    """What a node knows about a site's past edits, in the form in which it sends that to other
    nodes.
    """

    ages_s: tuple[Age, Age, Age, Age] = (None, None, None, None)
    """The seconds since each time in `Cutoffs`, such as the time before which the site's cached
    files count as outdated. Ages are sent instead of times, because the clocks of two nodes may
    differ.
    """
    base: bytes = b""
    """The scheme, host and port under which the site's pages are checked for changes, such as
    `https://example.org`.
    """
    changes: Annotated[tuple[FoundChange, ...], at_most(CHANGES_MAX)] = ()


class Hint(NamedTuple):
    """A report that a site may have been edited, for example because the origin has received a
    logged-in user's POST. It makes the background checks of the site's pages start sooner.
    """


class Gap(NamedTuple):
    """A report that a node has started or that its peers have changed.

    Messages about a site's edits and changed pages may have been lost until then, so the site's
    pages must be checked again.
    """

    history: History
    """What the sending node knows about the site's past edits. The receiver, which schedules the
    site's background checks, may have missed them while it was down.
    """


class Opened(NamedTuple):
    """A report that a logged-in user has opened a page. Editors often open what they have just
    saved, so the page may have changed.
    """

    key: bytes
    client: int


class View(NamedTuple):
    """A report that an anonymous client has received a public page. These reports show which pages
    are popular, and so which ones to check for changes first.
    """

    key: bytes
    client: int
    weight: int = 1
    """The number of page views that this report stands for. It is above 1 if the node reports only
    a sample of its views.
    """
    is_crawler: bool = False
    variant: bytes = b""
    """The request header lines that have selected the cached variant, such as `Accept-Language`.
    Empty unless the response varies on more than `Accept-Encoding`.
    """
    is_stale: bool = False
    """Whether the client got a stale copy of the page from the cache."""
    is_cached: bool = True
    """False for the first view of a page that only a site rule makes cacheable, whose response is
    not stored yet.

    The node must not request such a URL in the background, because it may be an action such as
    `/unsubscribe/`.
    """


class Outcome(IntEnum):
    """What an origin fetch or a cache lookup has shown about a page, such as whether it differs
    from its cached copy.
    """

    UNCHANGED = auto()
    CHANGED = auto()
    STORED = auto()
    """The page was fetched and stored, and there was no earlier cached copy to compare it with."""
    FOUND = auto()
    """The page is in the cache already, so no request was sent to the origin."""
    UNUSABLE = auto()
    """The page has been deleted, redirects or is not cacheable, so the cache has no copy of it
    now.
    """
    CACHE_FULL = auto()
    NOT_STORED = auto()
    """The origin has sent the page, but a disk problem or a concurrent purge has kept it out of the
    cache.
    """
    FAILED = auto()
    """The request has failed, so it is unknown whether the page has changed. Any cached copy is
    kept.
    """
    ABSENT = auto()
    """A cache lookup has found no copy of the page, and no request was sent to the origin."""


class Fetched(NamedTuple):
    """A report of the result of one page's fetch, such as whether the page has changed. The fetch
    was either a background check or caused by a client.
    """

    key: bytes
    outcome: Outcome
    node: int = 0
    """The ID of the node that has stored the fetched page in its cache."""
    born_s: float = 0.0
    ttl_s: float = 0.0
    """The TTL with which the fetched page is cached, or 0 if it is not cached."""
    previous_born_s: float = 0.0
    """The Unix time at which the origin generated the copy that was cached before this fetch, or 0
    if there was none.
    """
    kind: int = 0
    """The class of the response's content type, such as an HTML page or data, as
    `neuro.engine.cache.change_rates` numbers it.
    """
    tags: bytes = b""
    """The CRC-32 of each of the response's cache tags (surrogate keys), concatenated, with 4 bytes
    for each. They show which pages a purge by tag has removed.
    """
    digest: int = 0
    """A checksum of the fetched page's body and lasting headers, or 0 if it is unknown."""
    variant: int = 0
    """A checksum (`hash_variant`) that identifies the `Vary` variant that was fetched. The gzip and
    brotli copies of a page are different variants.
    """
    validators: int = 0
    """A checksum of the response's `ETag` and `Last-Modified` headers."""
    is_edited: bool = False
    """Whether the page's visible content differs from that of the previous cached copy by more than
    a few numbers, which could be a counter.
    """
    is_recurring: bool = False
    has_ignored_difference: bool = False
    needs_second_rendering: bool = False
    has_new_assets: bool = False
    """Whether the page refers to other scripts or stylesheets than before. With the outcome
    `UNUSABLE`, the report is about a file that pages may refer to, and that the origin has removed.
    """
    is_ttl_final: bool | None = None
    """Whether the page has content that the checks cannot keep current, such as a signed link or a
    changing number. None if the page was not compared with a previous version.
    """
    redirect: bytes = b""
    """The cache key of the URL to which the page redirects. Empty unless that URL is on the same
    site.
    """
    problem: str = ""
    """A text for the operator that explains why the page is not cached. Empty if it is cached."""
    is_uncacheable: bool = False
    """Whether a response header, such as `Set-Cookie` or `Cache-Control: private`, keeps the page
    out of the cache. The site's owner can correct that, so the page is tried again later.
    """


class Step(IntEnum):
    """The purpose of one request within a background check of a page.

    A check usually needs one origin request. It needs more if the response is empty or has a status
    such as 403, which must be confirmed before the cached copy is dropped.
    """

    FIRST = auto()
    """The normal origin request for the page that is being checked for changes. If the response is
    empty or has a status such as 403, the cached copy is kept until a second request confirms that.
    """
    CONTROL = auto()
    """A request for a different page, after the origin has rejected a background request with a
    status such as 403.

    It bypasses the cache, and shows whether the origin rejects only the first page or has banned
    this node.
    """
    CONFIRMATION = auto()
    """A second request for a page whose response was empty or had a status such as 403. If that
    happens again, the response is accepted and the old cached copy is dropped.
    """
    LOOKUP = auto()
    """A cache lookup that only shows whether the page is cached. Nothing is sent to the origin."""


class Check(NamedTuple):
    """A message that requests a background fetch of one page, to see whether the page has changed.
    It goes to the node that is responsible for the page's cache key.
    """

    key: bytes
    variant: bytes
    is_listed: bool
    only_if_missing: bool
    step: Step = Step.FIRST
    digest: int = 0
    """The checksum of the page at its previous check, or 0. If the fetched response has a
    different one, the page's other cached variants are removed, because they are probably outdated.
    """


class Order(NamedTuple):
    """A message that makes a node remove its cached copies of a page, because a newer version of
    the page has been fetched.
    """

    key: bytes
    exempt_node: int = 0
    """The node that does not get this order to remove a page, because it has just stored the page's
    new version. 0 if all nodes get it.
    """
    digest: int = 0
    """The checksum of the page's new version. Cached copies with this checksum are already current,
    so they are not removed.
    """


class Exchange(NamedTuple):
    """The duration, status and size of the origin's response to one background request. All fields
    are 0 if no request was sent.
    """

    duration_s: float = 0.0
    status: int = 0
    retry_after_s: int = 0
    size_bytes: int = 0
    is_empty: bool = False
    """Whether the origin has sent an empty body, which was discarded so that it does not replace
    the cached page.
    """


Event = Hint | Gap | Opened | View | Fetched
"""Any report that a node sends to the node that schedules a site's background checks.

The encoding has no type tag. A receiver recognizes each type by its number of fields, so those
numbers must differ.
"""
