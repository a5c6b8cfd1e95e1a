"""Prefetch and refresh-ahead requests, sent through the same code path as a client's miss.

This module turns a cache key back into a request. It skips responses that vary by client identity,
sensitive URLs, URLs that the site's rules bypass or deny to anonymous clients, URLs that recently
returned an error, and sites with prediction disabled. `neuro.cache` decides whether the response is
stored, and `neuro.proxy.background_request` rejects unexpected responses.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol, cast

from neuro.cache import EntryMalformed, EntryMeta, Fetch, Revalidate, StoredResponse
from neuro.cache.key import primary_of, site_key, url_of
from neuro.cache.request_decision import plan_refresh_ahead
from neuro.cache.sensitive_urls import find_secret
from neuro.errors import InvalidHeaderError
from neuro.http.caching.vary import AS_BROWSERS, ENCODING
from neuro.http.headers import Headers
from neuro.http.proxying.request_header_classification import identifies_client
from neuro.native import remove_dot_segments
from neuro.proxy.background_request import PURPOSE, BackgroundRequest, make_prefetch_request
from neuro.rules.rule_table import COOKIE_HEADER_PREFIX, DEVICE_HEADER

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache import CacheRequest
    from neuro.clock import Clock
    from neuro.native import RequestEvent, Slab
    from neuro.proxy.explain_query_parser import ExplainQuery
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.site_handler import SiteHandler
    from neuro.proxy.site_table import SiteTable

_NODE_PATH_PREFIX: Final = b"/.neurocache/"
"""Prefix of the paths that the node serves itself; they never reach an origin."""
_BROWSER_ENCODINGS: Final = ((ENCODING, AS_BROWSERS),)
"""A browser's Accept-Encoding, so that the prefetched variant is the one that clients request."""
_NAVIGATION_HEADERS: Final = Headers(
    ((b"Accept", b"text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"),)
)
"""The Accept header of Firefox and Safari navigations. Without it, some origins return JSON."""


class OnEnd(Protocol):
    """Callback for a finished prefetch. `result` is None if the fetch was aborted."""

    def __call__(self, background: BackgroundRequest, result: FetchResult | None) -> None: ...


class PrefetchFetcher:
    """Sender of prefetch and refresh-ahead requests for all sites of a node."""

    def __init__(
        self,
        get_sites: Callable[[], SiteTable],
        slab: Slab,
        clock: Clock,
        excluded: tuple[str, ...] = (),
    ) -> None:
        """Create the fetcher. `excluded` has the operator's glob patterns for private URLs."""
        self._get_sites = get_sites
        self._excluded = excluded
        self._slab = slab
        self._clock = clock

    def find_origin(self, key: bytes) -> str | None:
        """Return the origin URL that would serve `key`, or None if prefetching is not allowed."""
        background = make_prefetch_request(primary_of(key))
        site = self._find_site(background)
        return None if site is None else site.origins.choose(background).url

    def revalidate(self, key: bytes, on_end: OnEnd) -> bool:
        """Start revalidating a cached object before it expires; return whether it started."""
        chosen = self._find_selecting(key)
        background = make_prefetch_request(primary_of(key))
        site = self._find_site(background)
        if site is None or chosen is None:
            return False
        request = _make_request(site, background, chosen)
        found, _ = site.look_up(request)
        try:
            if found is None or found.pinned is None or found.stored.key != key:
                return False
            now_s = self._clock.wall_s()
            plan = plan_refresh_ahead(request, found.stored, now_s, "refresh-ahead", site.policy)
            return plan is not None and self._start(site, background, request, plan, found, on_end)
        finally:
            if found is not None:
                found.release()

    def make_key(self, query: ExplainQuery) -> bytes:
        """Compute the primary cache key of a request, using the query rules of its site."""
        site = self._get_sites().find(query.authority)
        if site is None:
            return site_key(query.authority, query.target, scheme=query.scheme)
        return site.rules.table.make_key(query.scheme, query.authority, query.target)

    def normalize(self, url: str) -> str:
        """Normalize a URL by its site's query rules, and return the resulting cache key as a
        string.
        """
        background = make_prefetch_request(url.encode("latin-1"))
        site = self._get_sites().find(background.authority)
        if site is None:
            return url
        key = site.rules.table.make_key(background.scheme, background.authority, background.target)
        return key.decode("latin-1")

    def needs_prefetch(self, key: bytes) -> bool:
        """Whether prefetching `key` would help: a client would miss, and the response is likely
        cacheable.
        """
        background = make_prefetch_request(key)
        site = self._find_site(background)
        if site is None or not site.decisions.may_be_shared(key):
            return False
        request = _make_request(site, background, _BROWSER_ENCODINGS)
        found, plan = site.look_up(request)
        if found is not None:
            found.release()
        plan = site.stale_server.plan_stale(request, plan) or plan
        return isinstance(plan, Fetch | Revalidate) and plan.may_collapse and not request.is_image

    def can_serve_stale_after_expiry(self, key: bytes) -> bool:
        """Whether an object could be served stale for one more TTL after it expires.

        The site's staleness budget decides this. If so, no client would wait for the object even
        without a refresh.
        """
        site = self._get_sites().find(make_prefetch_request(primary_of(key)).authority)
        if site is None or not site.stale_server.is_active:
            return False
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return False
        try:
            stored = StoredResponse.from_object(pinned)
        except (EntryMalformed, InvalidHeaderError):
            return False
        finally:
            pinned.release()
        return site.stale_server.covers(stored, 2 * stored.expires_s - stored.born_s)

    def fetch(self, key: bytes, on_end: OnEnd) -> bool:
        """Start prefetching an object that is missing or stale; return whether it started."""
        return self._fetch(make_prefetch_request(key), on_end)

    def copy_from_peer(self, key: bytes, on_end: OnEnd) -> bool:
        """Start copying an object from a peer, never the origin; return whether a fetch was
        started.

        This also works for sites that have prediction disabled.
        """
        return self._fetch(replace(make_prefetch_request(key), is_copy=True), on_end)

    # ------------------------------------------------------------- helpers

    def _fetch(self, background: BackgroundRequest, on_end: OnEnd) -> bool:
        site = self._find_site(background)
        if site is None:
            return False
        request = _make_request(site, background, _BROWSER_ENCODINGS)
        if request.is_image:
            return False  # The key does not tell which width and format clients will request.
        found, plan = site.look_up(request)
        try:
            if not isinstance(plan, Fetch | Revalidate) or not plan.may_collapse:
                return False  # Already cached, or known to be uncacheable.
            return self._start(site, background, request, plan, found, on_end)
        finally:
            if found is not None:
                found.release()

    def _find_site(self, background: BackgroundRequest) -> SiteHandler | None:
        sites = self._get_sites()
        site = sites.find(background.authority)
        if site is None or not (site.rules.config.prediction or background.is_copy):
            return None
        # No client request has such a key, so nothing could use the response.
        is_normalized = remove_dot_segments(background.target) == background.target
        if not is_normalized or sites.is_object_api(background.authority, background.target):
            return None
        if background.target.startswith(_NODE_PATH_PREFIX) or find_secret(
            url_of(background.key), self._excluded
        ):
            return None
        rules = site.rules
        if rules.is_https_shared:
            background.scheme = b"https"
        decision = rules.table.evaluate(background, (), now_s=self._clock.wall_s())
        return None if decision.response is not None or decision.bypasses_cache else site

    def _find_selecting(self, key: bytes) -> tuple[tuple[bytes, bytes | None], ...] | None:
        """Return the headers that select a cached variant; None if it is gone or varies by
        identity.
        """
        pinned = self._slab.acquire(key, touch=False)
        if pinned is None:
            return None
        try:
            meta = EntryMeta.from_bytes(pinned.meta)
        except EntryMalformed:
            return None
        finally:
            pinned.release()
        if any(map(identifies_client, meta.vary_names)):
            return None
        return tuple(zip(meta.vary_names, meta.vary_values, strict=True))

    def _start(
        self,
        site: SiteHandler,
        background: BackgroundRequest,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        on_end: OnEnd,
    ) -> bool:
        plan = replace(plan, fields=plan.fields.append(*PURPOSE))
        info = cast("RequestEvent", background)  # It has all the attributes that a GET needs.
        return site.revalidator.start(
            info, request, plan, found, lambda result: on_end(background, result)
        )


def _make_request(
    site: SiteHandler, background: BackgroundRequest, chosen: tuple[tuple[bytes, bytes | None], ...]
) -> CacheRequest:
    """Build an anonymous request that has only the headers needed to select the variant.

    Cookie and device selectors are skipped, because the node derives them and cannot reproduce the
    original headers. Accept-Encoding goes through the site's rules, like that of a client.
    """
    codings = dict(chosen).get(ENCODING)
    request = site.request_origin(
        background,
        _NAVIGATION_HEADERS if codings is None else _NAVIGATION_HEADERS.append(ENCODING, codings),
    )
    headers = request.fields
    for name, value in chosen:
        if name in (ENCODING, DEVICE_HEADER) or name.startswith(COOKIE_HEADER_PREFIX):
            continue
        headers = headers.without(name)
        if value is not None:
            headers = headers.append(name, value)
    if request.is_image:  # The variant may have been stored under other image settings.
        headers = headers.replace(
            b"Accept", site.rules.table.find_image_accept(background, headers)
        )
    return replace(request, fields=headers)
