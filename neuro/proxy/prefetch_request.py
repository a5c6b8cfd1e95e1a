"""The node's own requests, on the very path of a client's miss.

Owns how a stored key becomes a request again, and which requests are never made: where the response
depends on who asks, for a URL with signs of a secret or of one person, for what a site's rules keep
out of the cache or from strangers, for what clients were refused, and for sites that have switched
prediction off. What becomes of an answer is decided where all answers are (neuro.cache); one of
another kind than clients got changes nothing (neuro.proxy.background_request).
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol, cast

from neuro.cache import EntryMalformed, EntryMeta, Fetch, Revalidate, StoredResponse
from neuro.cache.key import PLAIN_QUERY, primary_of, site_key, url_of
from neuro.cache.request_planner import plan_renewal
from neuro.cache.sensitive_urls import find_secret
from neuro.errors import InvalidFieldError
from neuro.http.caching.vary import AS_BROWSERS, ENCODING
from neuro.http.dot_segments import remove_dot_segments
from neuro.http.headers import Fields
from neuro.http.proxying.header_classes import names_client
from neuro.proxy.background_request import PURPOSE, OwnRequest, make_own_request
from neuro.rules.key_selection import is_stand_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache import CacheRequest
    from neuro.clock import Clock
    from neuro.native import RequestEvent, Slab
    from neuro.proxy.explain_request import Question
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.lookup_result import Found
    from neuro.proxy.site_handler import SiteHandler
    from neuro.proxy.site_table import SiteTable

_OF_THE_NODE: Final = b"/.neurocache/"
"""Prefix of the paths that the node serves itself; they never reach an origin."""
_AS_BROWSERS: Final = ((ENCODING, AS_BROWSERS),)
"""So that what is fetched for the next visitor is the variant that it will ask for."""
_FOR_PAGES: Final = Fields(
    ((b"Accept", b"text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"),)
)
"""Firefox and Safari open pages so. To whoever says nothing, some applications give JSON."""


class OnEnd(Protocol):
    """Hears of the end of a fetch; no result: it broke off."""

    def __call__(self, own: OwnRequest, result: FetchResult | None) -> None: ...


class AheadFetcher:
    """Makes requests for all sites of a node."""

    def __init__(
        self,
        get_sites: Callable[[], SiteTable],
        slab: Slab,
        clock: Clock,
        excluded: tuple[str, ...] = (),
    ) -> None:
        """`excluded`: the operator's patterns of private URLs."""
        self._get_sites = get_sites
        self._excluded = excluded
        self._slab = slab
        self._clock = clock

    def find_origin(self, key: bytes) -> str | None:
        """Whom a request for this key would go to; None: its site wants none of ours."""
        site = self._find_site(make_own_request(primary_of(key)))
        return None if site is None else site.origin_url

    def renew(self, key: bytes, on_end: OnEnd) -> bool:
        """Asks for a stored object that is still fresh; False: nothing was begun."""
        chosen = self._find_selecting(key)
        own = make_own_request(primary_of(key))
        site = self._find_site(own)
        if site is None or chosen is None:
            return False
        request = _make_request(site, own, chosen)
        found, _ = site.look(request)
        try:
            if found is None or found.pinned is None or found.stored.key != key:
                return False
            now_s = self._clock.wall_s()
            plan = plan_renewal(request, found.stored, now_s, "refresh-ahead", site.policy)
            return plan is not None and self._start(site, own, request, plan, found, on_end)
        finally:
            if found is not None:
                found.release()

    def make_key(self, question: Question) -> bytes:
        """The primary key of a URL by the rules of its site."""
        site = self._get_sites().find(question.authority)
        query = PLAIN_QUERY if site is None else site.rules.query
        return site_key(question.authority, question.target, query, scheme=question.scheme)

    def normalise(self, url: str) -> str:
        """A URL that a page names, as clients that ask for it share it: its key as text."""
        own = make_own_request(url.encode("latin-1"))
        site = self._get_sites().find(own.authority)
        if site is None:
            return url
        key = site_key(own.authority, own.target, site.rules.query, scheme=own.scheme)
        return key.decode("latin-1")

    def is_missing(self, key: bytes) -> bool:
        """Whether a client would have to wait for the origin, and others could use the answer."""
        own = make_own_request(key)
        site = self._find_site(own)
        if site is None or not site.decisions.may_be_shared(key):
            return False
        request = _make_request(site, own, _AS_BROWSERS)
        found, plan = site.look(request)
        if found is not None:
            found.release()
        plan = site.lender.offer(request, plan) or plan
        return isinstance(plan, Fetch | Revalidate) and plan.may_collapse

    def is_covered(self, key: bytes) -> bool:
        """Whether its site's budget would give a stored object at once for another lifetime."""
        site = self._get_sites().find(make_own_request(primary_of(key)).authority)
        if site is None or not site.lender.is_in_force:
            return False
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return False
        try:
            stored = StoredResponse.from_object(pinned)
        except (EntryMalformed, InvalidFieldError):
            return False
        finally:
            pinned.release()
        return site.lender.covers(stored, 2 * stored.expires_s - stored.born_s)

    def fetch(self, key: bytes, on_end: OnEnd) -> bool:
        """Asks for what is not stored, or not fresh any more; False: nothing was begun."""
        return self._fetch(make_own_request(key), on_end)

    def copy(self, key: bytes, on_end: OnEnd) -> bool:
        """The same of other nodes alone, so also for a site whose origin wants none of ours."""
        return self._fetch(replace(make_own_request(key), is_copy=True), on_end)

    # ------------------------------------------------------------- helpers

    def _fetch(self, own: OwnRequest, on_end: OnEnd) -> bool:
        site = self._find_site(own)
        if site is None:
            return False
        request = _make_request(site, own, _AS_BROWSERS)
        found, plan = site.look(request)
        try:
            if not isinstance(plan, Fetch | Revalidate) or not plan.may_collapse:
                return False  # it is here, or known as nothing to be stored
            return self._start(site, own, request, plan, found, on_end)
        finally:
            if found is not None:
                found.release()

    def _find_site(self, own: OwnRequest) -> SiteHandler | None:
        sites = self._get_sites()
        site = sites.find(own.authority)
        if site is None or not (site.rules.config.prediction or own.is_copy):
            return None
        # No client request has such a key, so nothing could use the response.
        is_normalized = remove_dot_segments(own.target) == own.target
        if not is_normalized or sites.is_object_api(own.authority, own.target):
            return None
        if own.target.startswith(_OF_THE_NODE) or find_secret(url_of(own.key), self._excluded):
            return None
        rules = site.rules
        if rules.is_https_shared:
            own.scheme = b"https"
        denial = rules.may_ask(own) or rules.find_denial(own, Fields(), self._clock.wall_s())
        return None if denial is not None or rules.bypasses(own, Fields()) else site

    def _find_selecting(self, key: bytes) -> tuple[tuple[bytes, bytes | None], ...] | None:
        """By which fields the stored response was chosen; None: it is gone, or was by who asked."""
        pinned = self._slab.acquire(key, touch=False)
        if pinned is None:
            return None
        try:
            meta = EntryMeta.from_bytes(pinned.meta)
        except EntryMalformed:
            return None
        finally:
            pinned.release()
        if any(map(names_client, meta.vary_names)):
            return None
        return tuple(zip(meta.vary_names, meta.vary_values, strict=True))

    def _start(
        self,
        site: SiteHandler,
        own: OwnRequest,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: Found | None,
        on_end: OnEnd,
    ) -> bool:
        plan = replace(plan, fields=plan.fields.append(*PURPOSE))
        facts = cast("RequestEvent", own)  # it has what a GET without a body is asked for
        return site.renewals.start(facts, request, plan, found, lambda result: on_end(own, result))


def _make_request(
    site: SiteHandler, own: OwnRequest, chosen: tuple[tuple[bytes, bytes | None], ...]
) -> CacheRequest:
    """What a client without any field of its own would ask, but for those that select.

    A cookie or a device that is in the key cannot be chosen: we have but this node's word for it.
    Codings pass the site's rules as a client's do: one that compresses chooses among them.
    """
    codings = dict(chosen).get(ENCODING)
    request = site.ask(own, _FOR_PAGES if codings is None else _FOR_PAGES.append(ENCODING, codings))
    fields = request.fields
    for name, value in chosen:
        if name == ENCODING or is_stand_in(name):
            continue
        fields = fields.without(name)
        if value is not None:
            fields = fields.append(name, value)
    return replace(request, fields=fields)
