"""Fetches a page in the background to see whether it has changed. This runs on the node that is
responsible for the page's cache key, because that node has the cached copy to compare it with.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from http import HTTPStatus
from time import monotonic
from typing import TYPE_CHECKING, Final
from urllib.parse import urljoin

from neuro.abi.records import FetchOutcome, Finding
from neuro.config.sites.recipe_detection import DRUPAL_SETTING, is_drupal
from neuro.edge.browser_headers import BROWSER_HEADERS, add_user_agent
from neuro.edge.parsing.page_regions import PAGE_BYTES_MAX
from neuro.edge.parsing.sitemap_listing import SHOWN_LENGTH_MAX
from neuro.engine.background_fetches import FetchResult
from neuro.engine.cache.key import url_of
from neuro.engine.http.headers import Headers
from neuro.errors import ObjectCorrupt
from neuro.features.freshness.comparison.header_changes import HeaderChanges
from neuro.features.freshness.messages import Exchange, Fetched, Outcome, Step
from neuro.features.freshness.sending.sender import RETRY_S
from neuro.features.freshness.stored_copies import (
    hash_tags,
    read_copy,
    read_digest,
    read_lasting_headers,
    remove_other_variants,
)
from neuro.telemetry.miss_causes import list_causes
from neuro.util.deadlines import scale_deadline
from neuro.util.key_parts import split_key
from neuro.util.url_encoding import encode_url

if TYPE_CHECKING:
    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.service import EdgeService
    from neuro.engine.dry_run import Peek
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.freshness.messages import Check
    from neuro.features.freshness.stored_copies import Copy

WAIT_S: Final = scale_deadline(10.0)
"""How long a background check of a page waits for a client's concurrent fetch of that page to end.
The same limit applies separately to the comparison with the cached copy.
"""
_TTL_HEADERS: Final = ("CDN-Cache-Control", "Surrogate-Control", "Cache-Control", "Expires")
"""The response headers that can set a TTL, in their order of precedence. The first one that is
present is quoted to explain why a page has no TTL.
"""
_OUTCOMES: Final = {
    Finding.UNKNOWN: Outcome.STORED,
    Finding.UNCHANGED: Outcome.UNCHANGED,
    Finding.CHANGED: Outcome.CHANGED,
}


def describe_copy(copy: Copy, outcome: Outcome, node: int, previous_born_s: float) -> Fetched:
    """Build the report about a page that is cached after a fetch or a lookup, for the node that
    schedules the site's background checks.
    """
    return Fetched(
        key=copy.key,
        outcome=outcome,
        node=node,
        born_s=copy.born_s,
        ttl_s=copy.ttl_s,
        previous_born_s=previous_born_s,
        kind=copy.kind,
        variant=copy.variant,
        validators=copy.validators,
        tags=b"".join(hash_tags(copy.meta.tags)),
    )


def describe_fetch(copy: Copy, fetched: FetchedObject, node: int, digest: int) -> Fetched:
    """Build the report about a fetch that has stored or revalidated `copy`, including how the page
    differs from its previous version. It goes to the node that schedules the site's background
    checks.
    """
    message = describe_copy(copy, _OUTCOMES[fetched.finding], node, fetched.report.born_s)
    return message._replace(
        digest=digest,
        is_edited=fetched.traits.is_edited,
        is_recurring=fetched.traits.is_recurring,
        has_ignored_difference=fetched.traits.has_ignored_difference,
        needs_second_rendering=fetched.traits.needs_second_rendering,
        has_new_assets=fetched.traits.has_new_assets,
        is_ttl_final=fetched.traits.is_ttl_final,
    )


def describe_exchange(result: FetchResult, duration_s: float) -> Exchange:
    """Summarize a background request that was sent to the origin: its duration, status,
    `Retry-After` and size.
    """
    return Exchange(
        duration_s, result.status, result.retry_after_s, result.body_bytes, bool(result.is_empty)
    )


def _make_headers(check: Check) -> Headers:
    return add_user_agent(Headers.from_bytes(check.variant) or BROWSER_HEADERS)


def _explain_uncacheable(result: FetchResult) -> str:
    """Return a text for the operator that names the cookies or the header that have made a response
    uncacheable.
    """
    causes = list_causes(result.reason, b"", result.header_lines)
    names = ", ".join(f"`{cause.partition(':')[2]}`" for cause in causes)
    match result.reason:
        case "set-cookie" if names:
            return f"it sets the cookie{'s' if len(causes) > 1 else ''} {names}"
        case "private" | "no-store" if names:
            problem = f"its {names.title()} header has `{result.reason}`"
            if is_drupal(Headers.from_bytes(result.header_lines)):
                problem += f". In Drupal, {DRUPAL_SETTING}"
            return problem
        case "vary-star" | "vary-names" | "vary-values" if names:
            return f"its `Vary` header has {names}"
        case "no-freshness-no-validator":
            return _explain_missing_ttl(result.header_lines)
    return f"its response is not cacheable (`{result.reason}`)"


def _explain_missing_ttl(header_lines: bytes) -> str:
    """Return a text for the operator that explains why a response has no TTL. It quotes the
    responsible caching header, or says that there is none.
    """
    for name in _TTL_HEADERS:
        if found := re.search(rb"(?im)^%b:(.*)" % name.encode(), header_lines):
            shown = found[1].strip()[:SHOWN_LENGTH_MAX].decode("latin-1")
            return f"it has no TTL: the origin sends `{name}: {shown}`"
    return "it has no TTL: the origin sends neither `Cache-Control` nor `Expires`"


class Checker:
    """Fetches pages on this node to see whether they have changed, on behalf of whichever node of
    the region schedules their site's background checks.
    """

    def __init__(self, edge: EdgeService, fetcher: BackgroundFetcher, node: int) -> None:
        self._edge = edge
        self._slab = edge.store.slab
        self._fetcher = fetcher
        self._node = node
        self.header_changes = HeaderChanges()
        self._comparisons: dict[bytes, asyncio.Future[FetchedObject]] = {}

    def record_fetch(self, fetched: FetchedObject) -> None:
        """Deliver the comparison of a fetched page with its previous version to the call of `check`
        that is waiting for it. Fetches for clients are ignored.
        """
        comparison = self._comparisons.get(fetched.key)
        is_stored = fetched.report.is_check and fetched.report.handle
        if is_stored and comparison is not None and not comparison.done():
            comparison.set_result(fetched)

    def find_copy(self, check: Check) -> Peek | None:
        """Look up the page of a background check in the cache, without fetching it. Returns None if
        the site's rules do not allow fetching that page in the background.
        """
        return self._fetcher.peek_checked(
            check.key, _make_headers(check), is_listed=check.is_listed
        )

    async def check(self, check: Check) -> tuple[Fetched, Exchange]:
        """Fetch a page in the background and compare it with its cached copy. Returns the result,
        and the duration and status of the origin request.
        """
        headers = _make_headers(check)
        if check.step == Step.CONTROL:
            _, exchange = await self._send(check, headers)
            return self._describe_no_copy(check, Outcome.FAILED, "", None), exchange
        if (found := self.find_copy(check)) is None:
            problem = "the site's rules deny, redirect or bypass it"
            return self._describe_no_copy(check, Outcome.UNUSABLE, problem, None), Exchange()
        previous = read_copy(self._slab, found.handle)
        if previous is not None and (check.only_if_missing or check.step == Step.LOOKUP):
            return describe_copy(previous, Outcome.FOUND, self._node, previous.born_s), Exchange()
        if check.step == Step.LOOKUP:
            return self._describe_no_copy(check, Outcome.ABSENT, "", None), Exchange()
        if previous is not None:
            await self._load_body(found.handle)
        comparison = self._comparisons[check.key] = asyncio.get_running_loop().create_future()
        try:
            result, exchange = await self._send(check, headers)
            is_discarded = result.status == HTTPStatus.OK and result.outcome == FetchOutcome.FAILED
            if is_discarded and not result.is_withdrawn:  # A purge may have intervened.
                previous = read_copy(self._slab, found.handle)
            received = read_lasting_headers(self._slab, result.handle)
            fetched = await self._describe(check, result, previous, comparison)
            if fetched.ttl_s and received:
                fetched = self._compare_headers(fetched, received, exchange)
            return fetched, exchange
        finally:
            if self._comparisons.get(check.key) is comparison:
                del self._comparisons[check.key]

    def _compare_headers(
        self, fetched: Fetched, headers: dict[bytes, bytes], exchange: Exchange
    ) -> Fetched:
        """Add to the report about a stored page whether its headers differ from those of its
        previous check. A changed header counts as an edit.
        """
        title = self._edge.sites.find_title(split_key(fetched.key).authority)
        page, now_s = hash((fetched.key, fetched.variant)), monotonic()
        started_s = now_s - exchange.duration_s
        finding = self.header_changes.record_check(title, page, headers, started_s, now_s)
        if finding.has_ignored_difference:
            return fetched._replace(has_ignored_difference=True)
        if not finding.is_changed:
            return fetched
        return fetched._replace(
            outcome=Outcome.CHANGED if fetched.previous_born_s else fetched.outcome,
            is_edited=True,
            is_recurring=False,
            needs_second_rendering=fetched.needs_second_rendering or finding.needs_second_check,
        )

    async def _load_body(self, handle: int) -> None:
        """Read a page's cached body from the disk into memory before the page is fetched again,
        because only a body in memory can be compared with the new one.
        """
        if (pinned := self._slab.pin(handle)) is None:
            return
        try:
            if (size_bytes := pinned.body_length) and size_bytes <= PAGE_BYTES_MAX:
                with contextlib.suppress(ObjectCorrupt):  # The check replaces a corrupt copy.
                    await self._edge.store.transfers.load(pinned, 0, size_bytes)
        finally:
            pinned.release()

    async def _send(self, check: Check, headers: Headers) -> tuple[FetchResult, Exchange]:
        """Send one origin request that checks a page for changes.

        If a client is already fetching the page, this waits for that fetch and then sends a new
        request. The client's request may have started before an edit, so its response proves
        nothing.
        """
        deadline_s = monotonic() + WAIT_S
        while (started_s := monotonic()) < deadline_s:
            if (fetch := self._start(check, headers)) is None:
                break
            result = await fetch
            if result.outcome != FetchOutcome.SKIPPED:
                return result, describe_exchange(result, monotonic() - started_s)
            await asyncio.sleep(RETRY_S)
        return FetchResult(), Exchange()

    def _start(self, check: Check, headers: Headers) -> asyncio.Future[FetchResult] | None:
        if check.step == Step.CONTROL:
            return self._fetcher.download(check.key, headers)
        is_confirming = check.step == Step.CONFIRMATION
        return self._fetcher.check(
            check.key, headers, is_listed=check.is_listed, is_confirming=is_confirming
        )

    async def _describe(
        self,
        check: Check,
        result: FetchResult,
        previous: Copy | None,
        comparison: asyncio.Future[FetchedObject],
    ) -> Fetched:
        if result.outcome not in (FetchOutcome.STORED, FetchOutcome.REVALIDATED):
            return self._describe_failure(check, result, previous)
        if (copy := read_copy(self._slab, result.handle)) is None:
            return self._describe_unusable_copy(check, result, previous)
        digest = read_digest(self._slab, result.handle)
        # The other variants are removed here if the bytes have changed. A difference that the
        # comparison ignores starts no sweep, so no cutoff would make them outdated.
        if check.digest not in (0, digest):
            remove_other_variants(self._slab, result.handle)
        with contextlib.suppress(TimeoutError):
            fetched = await asyncio.wait_for(comparison, WAIT_S)
            return describe_fetch(copy, fetched, self._node, digest)
        return describe_copy(copy, Outcome.STORED, self._node, 0)._replace(digest=digest)

    def _describe_unusable_copy(
        self, check: Check, result: FetchResult, previous: Copy | None
    ) -> Fetched:
        if (pinned := self._slab.pin(result.handle)) is None:
            return self._describe_no_copy(check, Outcome.FAILED, "", None)  # A purge intervened.
        has_ttl = pinned.expires > pinned.born
        header_lines = pinned.headers
        pinned.release()
        problem = "it is not a page" if has_ttl else _explain_missing_ttl(header_lines)
        unusable = self._describe_no_copy(check, Outcome.UNUSABLE, problem, previous)
        return unusable._replace(is_uncacheable=not has_ttl)

    def _describe_failure(
        self, check: Check, result: FetchResult, previous: Copy | None
    ) -> Fetched:
        status = result.status
        problem = f"it has status {status}" if status else "the origin has not responded"
        # A 304 that could not update the copy is no change, and the retry fetches the page. Apache
        # sends one with a strong ETag for a copy that it has served within a second of an edit.
        if result.is_withdrawn and status != HTTPStatus.NOT_MODIFIED:
            if status == HTTPStatus.OK:
                problem = _explain_uncacheable(result)
            unusable = self._describe_no_copy(check, Outcome.UNUSABLE, problem, previous)
            return unusable._replace(
                redirect=self._find_redirect(check.key, result.location),
                is_uncacheable=status == HTTPStatus.OK,
            )
        if status != HTTPStatus.OK:
            return self._describe_no_copy(check, Outcome.FAILED, problem, previous)
        if previous is None and self._slab.eviction()["has_been_full"]:
            return self._describe_no_copy(check, Outcome.CACHE_FULL, "the cache is full", None)
        # If the cache still has a usable copy, the response was probably empty or incomplete.
        is_kept = previous is not None and not self._slab.stats()["disk_frozen"]
        outcome = Outcome.FAILED if is_kept else Outcome.NOT_STORED
        return self._describe_no_copy(check, outcome, "its response was not stored", None)

    def _describe_no_copy(
        self, check: Check, outcome: Outcome, problem: str, previous: Copy | None
    ) -> Fetched:
        return Fetched(
            key=check.key,
            outcome=outcome,
            node=self._node,
            born_s=self._edge.clock.wall_s(),
            previous_born_s=0 if previous is None else previous.born_s,
            problem=problem,
        )

    def _find_redirect(self, key: bytes, location: bytes) -> bytes:
        """Return the cache key of the URL in a redirect's `Location` header. It is empty if that
        URL is invalid, belongs to another site, or is the page `key` itself.
        """
        if not location:
            return b""
        try:
            url = encode_url(urljoin(url_of(key).decode(), location.decode()))
        except ValueError:
            return b""
        _, scheme, authority, target = split_key(url.encode().partition(b"#")[0])
        site = self._edge.sites.find(split_key(key).authority)
        if site is None or not authority or self._edge.sites.find(authority.lower()) is not site:
            return b""
        redirect = site.rules.table.make_key(scheme, authority.lower(), target or b"/")
        return b"" if redirect == key else redirect
