"""Applies a site's rules to the requests that Python sends to an origin, and to their responses.

The engine has already admitted these requests. Which rules match is the decision of its function
(`neuro.rules.rule_table`). This module edits headers, sets TTLs and compresses accordingly.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cache import (
    Freshen,
    OriginResponse,
    SlicePlan,
    StorePlan,
    StreamOnly,
    Write,
    plan_response,
)
from neuro.cache.cookie_sharing_rules import GRACE_FIELD, RULE_FIELD
from neuro.cache.key import target_of_key
from neuro.engine.internal_request_info import RequestInfo
from neuro.http.caching.surrogate_headers import SURROGATE_CONTROL, TAG_FIELDS
from neuro.http.caching.vary import add_vary, parse_vary
from neuro.http.proxying.cookie_header_wildcards import NamePatterns, is_listed
from neuro.http.proxying.ignored_cookies import IgnoredCookies
from neuro.http.proxying.implicit_vary import GROUPS
from neuro.record_decorator import record
from neuro.rules.application_tags import make_all_tag, make_overflow_tag
from neuro.rules.cache_header_override_limits import (
    CACHING_HEADERS,
    SET_COOKIE_HEADERS,
    Scope,
    classify_response,
    limit_edits,
)
from neuro.rules.compiler import Tag, compile_rules
from neuro.rules.compress import (
    Compression,
    confirmed_fields,
    encoded_fields,
    make_encoder,
)
from neuro.rules.compress import updated_fields as updated_encoded_fields
from neuro.rules.header_rules import (
    apply_edits,
    get_edit,
    has_changed_lifetime,
    hide_edited,
    list_edits,
)
from neuro.rules.response_transform import BodySource, EncodedResponse, ReplacedResponse
from neuro.rules.rule_table import (
    COOKIE_HEADER_PREFIX,
    Decision,
    OriginSettings,
    RuleTable,
    encode_key_rules,
    list_selecting_names,
)
from neuro.rules.ttl import apply_ttl_rules, evaluate_edit, is_forced

if TYPE_CHECKING:
    from neuro.cache import (
        CacheRequest,
        Fetch,
        PassThrough,
        ResponsePlan,
        Revalidate,
        SharedCachePolicy,
        StoredResponse,
    )
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.http.headers import Headers
    from neuro.native import RequestEvent

_ACCEPT_ENCODING: Final = b"accept-encoding"
_FOR_US: Final = frozenset((SURROGATE_CONTROL, *TAG_FIELDS))
_PLAIN_METHODS: Final = (b"GET", b"HEAD")
_UNSTRIPPED: Final = CACHING_HEADERS | SET_COOKIE_HEADERS
_CORS_HEADERS: Final = frozenset(
    b"access-control-" + name for name in (b"allow-origin", b"allow-credentials", b"expose-headers")
)
# The bits of `Flag` in zig/src/rules/site_table.zig.
_X_CACHE: Final = 64
_PYTHON_WITH_DIRECTIVES: Final = 128
_NO_IMPLICIT_VARY: Final = {
    b"accept": 1_024,
    b"content-type": 2_048,
    b"x-requested-with": 4_096,
    b"sec-purpose": 8_192,
}
# Headers that describe the body, which an error page replaces.
_BODY_FIELDS: Final = (
    *(b"content-type", b"content-encoding", b"content-language", b"content-length"),
    *(b"etag", b"last-modified", b"accept-ranges", b"content-md5", b"content-digest"),
    *(b"repr-digest", b"digest", b"content-disposition", b"content-location"),
)


@record(frozen=True, slots=True)
class Shaped:
    """An origin's response after the rules: the cache decides by `evaluated`."""

    response: BodySource
    fields: Headers
    evaluated: Headers
    length: int | None
    unstripped: Headers | None = None
    """If `Set-Cookie` was stripped: the cookies and caching headers to use if it is not shared."""

    def plan(
        self,
        request: CacheRequest,
        requested: Fetch | Revalidate | PassThrough,
        times: tuple[int, int],
        policy: SharedCachePolicy,
        *,
        marker: StoredResponse | None = None,
        nonce: int,
    ) -> tuple[ResponsePlan, Headers]:
        """Return the plan for the response (see `plan_response`) and the headers for its client.

        `Set-Cookie` stays stripped only if other clients can be served from the response.
        """

        def plan_for(fields: Headers) -> ResponsePlan:
            response = OriginResponse(self.response.head.status, fields, self.length)
            return plan_response(
                request, response, requested, *times, policy, marker=marker, nonce=nonce
            )

        plan, fields = plan_for(self.evaluated), self.fields
        if self.unstripped is not None and not _is_reusable(plan, times[1]):
            fields = fields.without_set(_UNSTRIPPED).extend(self.unstripped)
            if not isinstance(plan, StreamOnly):
                plan = plan_for(self.evaluated.without_set(_UNSTRIPPED).extend(self.unstripped))
        return plan, fields.without_set(_FOR_US)


def _is_reusable(plan: ResponsePlan, now_s: int) -> bool:
    """Whether the plan stores a response that can be served without revalidation.

    `stale-if-error` does not count: while the origin is up, every client gets its own response.
    """
    stored: StorePlan | StoredResponse
    if isinstance(plan, StorePlan | SlicePlan):
        stored = plan.manifest if isinstance(plan, SlicePlan) else plan
    elif isinstance(plan, Freshen) and plan.write is not Write.NOTHING:
        stored = plan.stored
    else:
        return False
    return stored.expires_s + stored.stale_while_revalidate_s > now_s


def _without_derived(fields: Headers) -> Headers:
    """Remove the headers that carry keyed cookies, which no client or origin has a use for."""
    return fields.without_set({n for n in fields.names() if n.startswith(COOKIE_HEADER_PREFIX)})


class SiteRules:
    """A site's compiled rules, and the steps of a Python fetch that depend on them."""

    def __init__(
        self,
        config: SiteConfig,
        *,
        obeys_directives: bool = False,
        redirects_to_https: bool = False,
        hsts_s: int = 0,
    ) -> None:
        """Compile the rules.

        Args:
            obeys_directives: Whether the `Cache-Control` of requests counts.

        Raises:
            ConfigError, OSError: A file that a rule refers to is no longer usable.
        """
        self.config = config
        self.title = config.title
        self.hosts = config.hosts
        self.x_cache = config.x_cache
        self.compression = Compression(config.compression)
        self.is_https_shared = redirects_to_https and not config.key.scheme
        """Whether clients use only HTTPS, although the keys that they share start with `http`."""
        self.selecting_names = list_selecting_names(config)
        cors = config.cors
        self._owns_cors = bool(cors.origins) and not (cors.when or cors.unless)
        handled = {b"cookie": config.key.cookies, b"user-agent": config.key.device}
        handled[b"origin"] = self._owns_cors
        self.handled_vary = frozenset(name for name, is_so in handled.items() if is_so)
        """Names in an origin's `Vary` that the key settings or the CORS rules stand in for."""
        self._classify_request_headers()
        flags = (_X_CACHE * self.x_cache) | (_PYTHON_WITH_DIRECTIVES * obeys_directives)
        flags |= sum(
            flag for name, flag in _NO_IMPLICIT_VARY.items() if name not in self.vary_names
        )
        self.table = RuleTable(
            compile_rules(config, redirects_to_https=redirects_to_https, hsts_s=hsts_s),
            key=encode_key_rules(config),
            flags=flags,
            codings=self.compression.codings,
            origin=self._make_origin_settings(),
            ignored_cookies=self.ignored_cookies.patterns,
        )
        self._strips_set_cookie = config.cache.set_cookie == "strip"
        self._storage_edits = [
            edit for rule in config.response_headers if not (edit := rule.split()[0]).is_empty
        ]
        self._reshapes = bool(
            (self._storage_edits or self._strips_set_cookie or self._owns_cors or config.ttl)
            or (self.selecting_names or config.error_page or self.compression.is_needed)
        )

    def _classify_request_headers(self) -> None:
        """Determine which request headers and cookies can influence the origin's response."""
        config = self.config
        edits = [get_edit(rule) for rule in config.request_headers]
        everywhere = [rule for rule in config.request_headers if rule.is_unconditional]

        def is_cut(name: bytes) -> bool:
            return any(get_edit(rule).removes(name) for rule in everywhere)

        edited = [name for edit in edits for name in (*edit.remove_patterns, *edit.set_names)]
        self.edited_names = NamePatterns(edited + [b"cookie"] * any(e.cookies for e in edits))
        self.ignored_headers = tuple(name.lower().encode() for name in config.key.ignored_headers)
        told = [name for name, fields in GROUPS.items() if not all(map(is_cut, fields))]
        self.vary_names = [name for name in told if not is_listed(name, self.ignored_headers)]
        """The groups of request headers that implicit Vary applies to."""
        app = b"x-requested-with"
        self.shares_apps = app in self.vary_names and app not in self.selecting_names
        """Whether Android apps, which put their name in that header, get the usual page."""
        # A cookie in the key selects its own variant, so it does not make a request personal.
        names = [*config.key.cookies, *config.key.ignored_cookies]
        names += [name for rule in everywhere for name in rule.remove_cookies]
        names = ["*"] if is_cut(b"cookie") else names
        self.ignored_cookies = IgnoredCookies(name.encode("ascii") for name in names)

    def _make_origin_settings(self) -> OriginSettings:
        config, key, purge = self.config, self.config.key, self.config.purge
        return OriginSettings(
            ignored_headers=list(self.ignored_headers),
            shares_apps=self.shares_apps,
            has_signed_urls=bool(config.signed.key),
            set_cookie=(config.cache.set_cookie or "no-store").replace("-", "_"),
            owns_cors=self._owns_cors,
            added_vary=[
                *key.headers,
                *["Cookie"] * bool(key.cookies),
                *["User-Agent"] * key.device,
            ],
            compressed_types=list(config.compression.types),
            compressed_bytes_min=config.compression.bytes_min,
            tags=(
                (purge.tag_header or "").lower(),
                make_all_tag(purge.request_header_name),
                make_overflow_tag(purge.request_header_name),
            ),
        )

    @property
    def treats_all_alike(self) -> bool:
        """Whether Python handles all misses with the same header names alike, whatever their path
        and client. Only then may the fast path reuse its result."""
        config = self.config
        return not (
            (config.request_headers or config.rewrite or config.ttl or config.signed.paths)
            or (config.limits.client_in_flight_max or config.cors.origins or self.selecting_names)
            or (
                config.early_hints or config.speculation_rules or config.route or not config.origins
            )
            or not all(rule.is_unconditional for rule in (*self._storage_edits, *config.error_page))
        )

    def decide(self, info: AnyRequest) -> Decision:
        """Return the decision for a request that has been admitted, computing it only once."""
        known = info.decision
        if isinstance(known, Decision) and known.table is self.table:
            return known
        skip = Tag.ACCESS | Tag.CLIENT_SPECIFIC if isinstance(info, RequestInfo) else Tag.ACCESS
        decision = info.decision = self.table.evaluate(
            info, getattr(info, "headers", ()), skip=skip
        )
        return decision

    def select(self, fields: Headers) -> Headers:
        """Return a request's headers as its cache key and variant are made from them."""
        key = self.config.key
        fields = (
            self.table.derive_headers(fields)
            if key.cookies or key.device
            else _without_derived(fields)
        )
        return self.compression.reduce(fields)

    def list_ignored_headers(self, facts: AnyRequest) -> tuple[bytes, ...]:
        """Return the headers that do not keep a request's response from being shared.

        These include the ones that a rule sets to the client's address for this request.
        """
        if not self.config.request_headers:
            return self.ignored_headers
        edits = list_edits(self.decide(facts).find("request_headers"))
        return (*self.ignored_headers, *(n.lower() for edit in edits for n in edit.address_names))

    def without_edited(self, facts: AnyRequest, fields: Headers) -> Headers:
        """Return a request's headers without those that rules remove or replace for the origin."""
        if not self.config.request_headers:
            return fields
        kept = {*self.selecting_names, *([_ACCEPT_ENCODING] if self.compression.is_needed else [])}
        rows = self.decide(facts).find("request_headers")
        return hide_edited(rows, fields, facts.client_address, kept)

    # ------------------------------------------------------- origin requests

    def find_route(self, info: AnyRequest) -> int:
        """Return which origins serve a request, as an index into the site's `origin_sets`."""
        row = next(self.decide(info).find("route"), None) if self.config.route else None
        return 0 if row is None else 1 + row.index

    def origin_target(self, facts: AnyRequest, *, is_cached: bool) -> bytes:
        """Return the target of the origin request. If it is cached, its query is the key's."""
        decision = self.decide(facts)
        target = target_of_key(facts.key, facts.authority) if is_cached else facts.target
        if target == b"*":  # `OPTIONS *` has no path to put a base path in front of.
            return target
        path, mark, query = target.partition(b"?")
        if not is_cached and self.config.signed.key:
            query = decision.unsigned_query
            mark = b"?" if query else b""
        if b"?" in decision.rewritten:
            mark = mark and b"&"
        return decision.base_path + (decision.rewritten or path) + mark + query

    def origin_fields(self, facts: RequestEvent, fields: Headers) -> Headers:
        """Return the headers of the origin request, after the site's request header rules."""
        fields = _without_derived(fields)
        if not self.config.request_headers:
            return fields
        return apply_edits(self.decide(facts).find("request_headers"), fields, facts.client_address)

    # ------------------------------------------------------ origin responses

    def shape(
        self,
        facts: RequestEvent,
        cache_request: CacheRequest,
        response: BodySource,
        fields: Headers,
        now_s: int,
        *,
        method: bytes,
        stored_status: int = 0,
        stored: Headers | None = None,
    ) -> Shaped:
        """An origin's response after edits, pages, compression and lifetimes.

        Args:
            fields: the response's, end to end.
            method: of the request to the origin.
            stored: what a 304 will renew, with its status.
        """
        request, status = cache_request.fields, response.head.status
        length = 0 if status in (204, 304) else response.head.content_length
        if not self._reshapes and stored is None:  # what was compressed once stays so in a 304
            plain = fields.without(RULE_FIELD, GRACE_FIELD)
            return Shaped(response, plain, plain, length)
        decision, path = self.decide(facts), facts.target.partition(b"?")[0]
        told = fields = fields.without(RULE_FIELD, GRACE_FIELD)
        revalidated = stored if status == 304 else None
        scope = Scope.SHARED
        if self._storage_edits:
            basis = told if revalidated is None else revalidated.without(*told.names()).extend(told)
            meant = (stored_status or 200) if status == 304 else status
            scope = classify_response(cache_request, meant, basis, self.selecting_names)
            if scope is Scope.BROWSER and is_forced(decision, path, meant, basis):
                scope = Scope.SHARED
            rows = decision.find("response_headers", meant, basis.get(b"content-type"))
            fields = limit_edits(told, apply_edits(rows, fields), scope)
        unstripped = None
        if fields.has_any(SET_COOKIE_HEADERS) and self.config.cache.set_cookie != "store":
            personal = limit_edits(told, fields, Scope.BROWSER) if scope is Scope.SHARED else fields
            if self._strips_set_cookie and method in _PLAIN_METHODS:
                unstripped = personal.only(_UNSTRIPPED)
                fields = fields.without_set(SET_COOKIE_HEADERS)
            else:
                fields = personal
        is_edited = has_changed_lifetime(told, fields)
        fields = self._add_vary(fields.without_set(_CORS_HEADERS) if self._owns_cors else fields)
        if revalidated is not None:
            fields = updated_encoded_fields(fields, revalidated)
        elif status == 304:
            fields = confirmed_fields(fields, request, request.get(_ACCEPT_ENCODING))
        else:
            response, fields, length = self._reshape_body(
                decision, request, response, fields, length, method
            )
        evaluated = apply_ttl_rules(
            decision,
            path,
            status if revalidated is None else stored_status,
            fields,
            now_s,
            stored=revalidated,
        )
        if is_edited:
            evaluated = evaluate_edit(evaluated, told, now_s)
        if revalidated is None and self._may_be_personal(request, told):
            evaluated = evaluated.without(b"vary").extend([(b"Vary", b"*")])
        return Shaped(response, fields, evaluated, length, unstripped)

    def _add_vary(self, fields: Headers) -> Headers:
        """Name in `Vary` what the site's key depends on, for the caches behind this one."""
        key = self.config.key
        for name in (*key.headers, *["Cookie"] * bool(key.cookies), *["User-Agent"] * key.device):
            fields = add_vary(fields, name.encode("ascii"))
        return fields

    def _may_be_personal(self, request: Headers, told: Headers) -> bool:
        """Whether a response varies by `Cookie`, and its request has a cookie outside the key."""
        if b"cookie" not in self.handled_vary or self.ignored_cookies.covers_all(request):
            return False
        return b"cookie" in (parse_vary(told) or ())

    def _reshape_body(
        self,
        decision: Decision,
        request: Headers,
        response: BodySource,
        fields: Headers,
        length: int | None,
        method: bytes,
    ) -> tuple[BodySource, Headers, int | None]:
        """The body as the client gets it, and fields that fit it; to HEAD the fields of a GET."""
        head = response.head
        pages = decision.find("error_page", head.status, fields.get(b"content-type"))
        configs = self.config.error_page
        page = next((row for row in pages if configs[row.index].replaces(head.status)), None)
        if page is not None:
            media_type, body = page.action[-2:]
            fields = fields.without(*_BODY_FIELDS).append(b"Content-Type", media_type)
            new_head = replace(head, content_length=len(body))
            return ReplacedResponse(response, new_head, body), fields, len(body)
        if not self.compression.is_for(head.status, fields, length):
            return response, fields, length
        fields = add_vary(fields, b"Accept-Encoding")
        coding = request.get(_ACCEPT_ENCODING)
        if coding is None:
            return response, fields, length
        fields = encoded_fields(fields, coding)
        if method == b"HEAD":  # The compressed length is unknown without the body.
            new_head = replace(head, content_length=None)
            return ReplacedResponse(response, new_head, b""), fields, None
        encoded = EncodedResponse(response, make_encoder(coding))
        return encoded, fields, encoded.head.content_length
