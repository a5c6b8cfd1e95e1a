"""Background requests, such as checks and prefetches, which the engine fetches like a miss.

This module turns a cache key back into a request. It skips variants that depend on a client's
identity, sensitive URLs, URLs that the site's rules bypass or deny to anonymous clients, URLs that
recently returned an error, and sites with prediction disabled. zig/src/fetch/background.zig decides
whether a response is accepted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls
from neuro.abi.records import BackgroundKind
from neuro.edge.browser_headers import (
    BROWSER_HEADERS,
    add_user_agent,
    find_selecting_headers,
)
from neuro.edge.sites.compiler import Tag
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.key import primary_of, site_key, url_of
from neuro.engine.cache.sensitive_urls import find_secret, is_excluded
from neuro.engine.checked_pages import CheckedPages
from neuro.engine.dry_run import Peek, peek
from neuro.engine.http.caching import ENCODING
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import make_anonymous_request
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable

    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.background_fetches import BackgroundFetches, FetchResult
    from neuro.engine.explain_query import ExplainQuery
    from neuro.engine.internal_request_info import RequestInfo
    from neuro.native import Engine, Slab
    from neuro.util.clock import Clock

_NODE_PATH_PREFIX: Final = b"/.well-known/neurocache/"
"""Prefix of the paths that the node serves itself; they never reach an origin."""
PUBLIC_KEYS_MAX: Final = 8_192
PUBLIC_KEY_BYTES_MAX: Final = 256
"""Limits on the keys for which the result of the site's rules is remembered."""
UNFETCHABLE_S: Final = 10.0
"""Time for which a URL that must not be prefetched is assumed to stay so."""
STALE_HIT_S: Final = 1.0
"""Time for which an object that may be served stale is assumed to stay so."""
_SKIPPED_TAGS: Final = Tag.ACCESS | Tag.CLIENT_SPECIFIC
"""The kinds of site rules that do not apply to background requests."""
_SHARED_OFFERS: Final = (b"gzip", b"gzip, br", b"gzip, br, zstd")
"""Values of Accept-Encoding for the variants that browsers share, the most widely usable first."""


class PrefetchValue(NamedTuple):
    """What a prefetch of a URL would achieve now."""

    until_s: float
    """The Unix time until which this is assumed to hold, or 0 if the next client would wait."""
    gain: float = 0.0
    """The share of one wait for the origin that the next client would gain. For a copy that is
    served stale, it is the cost of the risk that the copy has changed.
    """
    is_cached: bool = False


class BackgroundFetcher:
    """Sender of the background requests for all sites of a node."""

    def __init__(
        self,
        get_sites: Callable[[], SiteTable],
        fetches: BackgroundFetches,
        engine: Engine,
        slab: Slab,
        clock: Clock,
        excluded: tuple[str, ...] = (),
    ) -> None:
        """Create the fetcher. `excluded` has the operator's glob patterns for private URLs."""
        self.get_sites = get_sites
        self._fetches = fetches
        self._engine = engine
        self._excluded = excluded
        self._slab = slab
        self._clock = clock
        self._sites: SiteTable | None = None
        self._public: dict[bytes, Site] = {}  # Recent results of `_evaluate` for these sites.

    def make_key(self, query: ExplainQuery) -> bytes:
        """Compute the primary cache key of a request, using the query rules of its site."""
        site = self.get_sites().find(query.authority)
        if site is None:
            return site_key(query.authority, query.target, scheme=query.scheme)
        return site.rules.table.make_key(query.scheme, query.authority, query.target)

    def normalize(self, url: str) -> str:
        """Return the cache key of a URL under its site's query rules, as a string."""
        request = make_anonymous_request(url.encode("latin-1"))
        site = self.get_sites().find(request.authority)
        if site is None:
            return url
        key = site.rules.table.make_key(request.scheme, request.authority, request.target)
        return key.decode("latin-1")

    def name_site(self, key: bytes) -> str:
        """Return the first host of the configured site that a primary key belongs to, or ""."""
        site = self.get_sites().find(split_key(key).authority)
        return name_of(site) if site else ""

    def needs_prefetch(self, key: bytes, headers: Headers = BROWSER_HEADERS) -> bool:
        """Whether a client would wait for the origin, and the response is likely cacheable."""
        return not self.assess_prefetch(key, headers).until_s

    def assess_prefetch(
        self, key: bytes, headers: Headers, *, is_listed: bool = False
    ) -> PrefetchValue:
        """Return what a prefetch would gain for a client with these headers."""
        request = make_anonymous_request(key)
        now_s = self._clock.wall_ms() / 1_000
        site = self._prepare_request(request, is_listed=is_listed)
        if site is None or not site.decisions.may_be_shared(key) or _is_image(site, request):
            return PrefetchValue(now_s + UNFETCHABLE_S)
        if (found := peek(self._engine, request, headers)) is None:
            return PrefetchValue(now_s + STALE_HIT_S)
        if found.serves and found.handle and (pinned := self._slab.pin(found.handle)) is not None:
            expires_s = pinned.expires
            pinned.release()
            return PrefetchValue(expires_s if expires_s > now_s else now_s + STALE_HIT_S)
        gain = found.fetch_gain if found.may_collapse else 0.0
        return PrefetchValue(0 if gain == 1 else now_s + STALE_HIT_S, gain, bool(found.handle))

    def is_outdated(self, key: bytes) -> bool:
        """Whether a cached response needs a fetch within its TTL, because its site has changed."""
        return CheckedPages(self._engine).is_outdated(key)

    def find_public_site(self, key: bytes) -> Site | None:
        """Return a key's site if its rules allow prediction, and let any client use the cache."""
        site = self._public.get(key) if self.get_sites() is self._sites else None
        if site is not None:
            return site if site.rules.config.prediction else None
        return self._prepare_request(make_anonymous_request(key))

    def peek_public(self, key: bytes, headers: Headers, *, is_listed: bool = False) -> Peek | None:
        """Return the cache's state for an anonymous request, or None if the URL is not public.

        Args:
            is_listed: Whether the site has published the URL, which is then no secret.
        """
        request = make_anonymous_request(key)
        if self._prepare_request(request, is_listed=is_listed) is None:
            return None
        return peek(self._engine, request, headers)

    def fetch(
        self, key: bytes, headers: Headers = BROWSER_HEADERS, *, is_listed: bool = False
    ) -> Future[FetchResult] | None:
        """Start prefetching a missing or stale object. Returns None if that is not allowed."""
        return self._start(BackgroundKind.PREFETCH, key, headers, is_listed=is_listed)

    def revalidate(self, key: bytes) -> Future[FetchResult] | None:
        """Start revalidating a cached object. Returns None if that is not allowed."""
        headers = self._find_selecting_headers(key)
        if headers is None:
            return None
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return None
        is_fresh = self._clock.wall_s() < pinned.expires
        pinned.release()
        return self._start(
            BackgroundKind.REFRESH_AHEAD if is_fresh else BackgroundKind.PREFETCH, key, headers
        )

    def peek_checked(self, key: bytes, headers: Headers, *, is_listed: bool) -> Peek | None:
        """Return the cache's state for a check, or None if `check` is not allowed."""
        request = make_anonymous_request(key)
        if self._evaluate(request, is_listed=is_listed) is None:
            return None
        return peek(self._engine, request, headers)

    def check(
        self,
        key: bytes,
        headers: Headers = BROWSER_HEADERS,
        *,
        is_listed: bool = False,
        is_confirming: bool = False,
    ) -> Future[FetchResult] | None:
        """Start fetching or revalidating a page in any state. Returns None if that is not allowed.

        The origin answers if this node owns the key, and otherwise the owner does. The outcome is
        `SKIPPED` while another fetch of the page is in progress. A page that is not cached is
        stored only in unused space.

        If `headers` accept gzip, the check keeps one content coding for all browsers: the most
        widely usable one that is stored, or else gzip.

        Args:
            is_listed: Whether the site has published the URL, which is then no secret.
            is_confirming: Whether an empty response may replace a stored page, and a refusal such
                as 403 may remove it.
        """
        request = make_anonymous_request(key)
        site = self._evaluate(request, is_listed=is_listed)
        if site is None or _is_image(site, request):
            return None
        if any(b"gzip" in value for name, value in headers if name.lower() == ENCODING):
            headers = self._keep_one_coding(request, headers)
        headers = add_user_agent(headers)
        kind = BackgroundKind.CONFIRMING_CHECK if is_confirming else BackgroundKind.CHECK
        return self._fetches.start(
            kind, request, headers, key=key, skipped_tags=_SKIPPED_TAGS, is_published=is_listed
        )

    def may_download(self, url: bytes) -> bool:
        """Whether the rules of a URL's site pass an anonymous request for it to the origin."""
        request = make_anonymous_request(url)
        return self._evaluate(request, is_listed=True, needs_cache=False) is not None

    def download(self, url: bytes, headers: Headers) -> Future[FetchResult] | None:
        """Start an anonymous request that bypasses the cache. Returns None if it is not allowed."""
        request = make_anonymous_request(url)
        if self._evaluate(request, is_listed=True, needs_cache=False) is None:
            return None
        return self._fetches.start(
            BackgroundKind.DOWNLOAD, request, headers, key=url, skipped_tags=_SKIPPED_TAGS
        )

    def copy_from_peer(self, key: bytes) -> Future[FetchResult] | None:
        """Like `fetch`, but never from the origin, and also if the site has prediction disabled."""
        return self._start(BackgroundKind.PEER_COPY, key, BROWSER_HEADERS)

    def warm(self, key: bytes, headers: Headers, *, is_stale: bool) -> Future[FetchResult] | None:
        """Like `fetch`, for a URL that the operator has named and that the site's rules allow.

        Args:
            is_stale: Whether the cached response may be served stale, which a prefetch would skip.
                The result then has the outcome `FAILED` even if the response is stored.
        """
        request = make_anonymous_request(key)
        site = self.get_sites().find(request.authority)
        if site is None or _is_image(site, request):
            return None
        _set_scheme(request, site)
        kind = BackgroundKind.FILL if is_stale else BackgroundKind.PREFETCH
        return self._fetches.start(
            kind, request, headers, key=key, skipped_tags=_SKIPPED_TAGS, is_published=True
        )

    # ------------------------------------------------------------- helpers

    def _keep_one_coding(self, request: RequestInfo, headers: Headers) -> Headers:
        """Return the headers for a check, and remove the codings that browsers would prefer."""
        offers = [headers.replace(ENCODING, each) for each in _SHARED_OFFERS]
        chosen = offers[0]
        kept_handle = 0
        for offer in offers:
            found = peek(self._engine, request, offer)
            if found is None or found.handle in (0, kept_handle):
                continue
            if not kept_handle:
                chosen = offer
                kept_handle = found.handle
            elif (pinned := self._slab.pin(found.handle)) is not None:
                self._slab.delete(pinned.key)
                pinned.release()
        return chosen

    def _start(
        self, kind: BackgroundKind, key: bytes, headers: Headers, *, is_listed: bool = False
    ) -> Future[FetchResult] | None:
        request = make_anonymous_request(primary_of(key))
        site = self._prepare_request(
            request, needs_prediction=kind != BackgroundKind.PEER_COPY, is_listed=is_listed
        )
        if site is None or (kind != BackgroundKind.REFRESH_AHEAD and _is_image(site, request)):
            return None
        headers = add_user_agent(headers)
        return self._fetches.start(kind, request, headers, key=key, skipped_tags=_SKIPPED_TAGS)

    def _prepare_request(
        self, request: RequestInfo, *, needs_prediction: bool = True, is_listed: bool = False
    ) -> Site | None:
        """Set a request's scheme, and return its site if anonymous clients may use its cache."""
        sites = self.get_sites()
        if sites is not self._sites or len(self._public) >= PUBLIC_KEYS_MAX:
            self._sites = sites
            self._public = {}
        site = self._public.get(request.key)
        if site is None:
            site = self._evaluate(request, is_listed=is_listed)
            if site is None:
                return None
            if len(request.key) <= PUBLIC_KEY_BYTES_MAX and not is_listed:
                self._public[request.key] = site
        _set_scheme(request, site)
        if needs_prediction and not site.rules.config.prediction:
            return None
        return site

    def _evaluate(
        self, request: RequestInfo, *, is_listed: bool = False, needs_cache: bool = True
    ) -> Site | None:
        """Set a request's scheme, and return its site if the site's rules make the URL public."""
        sites = self.get_sites()
        target = request.target
        site = sites.find(request.authority)
        if site is None:
            return None
        # No client request has such a key, so nothing could use the response.
        has_dot_segments = calls.remove_dot_segments(target) != target
        if has_dot_segments or sites.is_object_api(request.authority, target):
            return None
        url = url_of(request.key)
        if target.startswith(_NODE_PATH_PREFIX) or is_excluded(url, self._excluded):
            return None
        if not is_listed and find_secret(url):
            return None
        _set_scheme(request, site)
        decision = site.rules.table.evaluate(request, (), now_s=self._clock.wall_s())
        if decision.response is not None or decision.needs_authorization:
            return None
        if needs_cache and decision.bypasses_cache:
            return None
        return site

    def _find_selecting_headers(self, key: bytes) -> Headers | None:
        """Return the headers that select a cached variant, or None if it cannot be refreshed."""
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return None
        try:
            meta = EntryMeta.from_bytes(pinned.meta)
        except EntryMalformed:
            return None
        finally:
            pinned.release()
        # A Vary marker may have replaced the response since the refresh was scheduled.
        return None if meta.is_marker or meta.must_validate else find_selecting_headers(meta)


def name_of(site: Site) -> str:
    """Return a site's first host, or "" for the default site."""
    return site.rules.config.hosts[0] if site.rules.config.hosts else ""


def _set_scheme(request: RequestInfo, site: Site) -> None:
    """Use HTTPS if both schemes share a cache key."""
    if site.rules.is_https_shared:
        request.scheme = b"https"


def _is_image(site: Site, request: RequestInfo) -> bool:
    """Whether the URL is an optimized image, whose key does not determine width and format."""
    rules = site.rules
    return bool(rules.config.images.path and rules.table.find_image_accept(request, Headers()))
