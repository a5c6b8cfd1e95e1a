"""The rules of one site, compiled from its configuration and ready for requests.

Owns the order in which they are asked: before the cache (who may ask, redirects, signatures), on
the way to the origin (target, fields), and on the way back (fields, lifetimes, pages, compression).
Never: storing, sockets. Immutable but for the counters of limits: a reload makes new ones.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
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
from neuro.config.secret import read_secret
from neuro.http.caching.surrogate_headers import SURROGATE_CONTROL, TAG_FIELDS
from neuro.http.caching.vary import add_vary, parse_vary
from neuro.http.proxying.cookie_header_wildcards import NamePatterns, is_listed
from neuro.http.proxying.ignored_cookies import IgnoredCookies
from neuro.http.proxying.implicit_vary import GROUPS
from neuro.record_decorator import record
from neuro.rules import host_routing as rules_hosts
from neuro.rules import signed_urls as rules_signed
from neuro.rules.cache_header_override_limits import (
    CACHING_HEADERS,
    SET_COOKIE_HEADERS,
    Scope,
    classify_response,
    limit_edits,
)
from neuro.rules.cache_key_components import COOKIE_PREFIX, Selection, make_query
from neuro.rules.client_access_rules import ClientRuleMatcher, Password, find_rule
from neuro.rules.compress import (
    Compression,
    confirmed_fields,
    encoded_fields,
    make_encoder,
)
from neuro.rules.compress import updated_fields as updated_encoded_fields
from neuro.rules.cors_and_error_pages import Cors, Page, read_pages
from neuro.rules.header_rules import Edits
from neuro.rules.https_redirect import NO_HTTPS_RULES, HttpsRules
from neuro.rules.matchers import (
    NetworkSet,
    PathPattern,
    PathSet,
    fill_target,
    has_cookie,
    is_traversal,
    normal_path,
    path_of,
    plainest_path,
)
from neuro.rules.rate_limit import Limits
from neuro.rules.response_transform import BodySource, EncodedResponse, ReplacedResponse
from neuro.rules.ttl import TtlRules, evaluate_edit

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
    from neuro.config.sites.rules import BypassRule
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.http.headers import Header, Headers
    from neuro.native import RequestEvent

_ACCEPT_ENCODING: Final = b"accept-encoding"
_FOR_US: Final = frozenset((SURROGATE_CONTROL, *TAG_FIELDS))
_MS_PER_S: Final = 1_000
_PLAIN_METHODS: Final = (b"GET", b"HEAD")
_UNSTRIPPED: Final = CACHING_HEADERS | SET_COOKIE_HEADERS
# What describes the body that a page of ours replaces.
_BODY_FIELDS: Final = (
    *(b"content-type", b"content-encoding", b"content-language", b"content-length"),
    *(b"etag", b"last-modified", b"accept-ranges", b"content-md5", b"content-digest"),
    *(b"repr-digest", b"digest", b"content-disposition", b"content-location"),
)


@dataclass(frozen=True, slots=True)
class Denial:
    """An answer that needs neither cache nor origin."""

    status: int
    text: str
    reason: str
    lines: tuple[Header, ...] = ()


_TRAVERSAL: Final = Denial(400, "The path contains a `..` segment", "path-traversal")


@record(frozen=True, slots=True)
class Shaped:
    """An origin's response after the rules: `judged` is what the cache decides by."""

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


class _Bypass:
    def __init__(self, config: BypassRule, harmless: IgnoredCookies) -> None:
        self.paths = PathSet(config.path)
        self._exceptions = PathSet(config.except_path)
        self._harmless = harmless if config.signed_in else None
        self.cookie_flag = rules_hosts.PYTHON_WITH_COOKIE if config.cookies else 0
        if config.signed_in:
            self.cookie_flag = rules_hosts.PYTHON_WITH_OWN_COOKIE
        self.cookies = NamePatterns(name.encode("ascii") for name in config.cookies)
        self.headers = NamePatterns(name.lower().encode("ascii") for name in config.headers)

    def is_for(self, fields: Headers, path: bytes) -> bool:
        if not self.paths.protects(path):
            return False
        if self.cookies and not has_cookie(fields, self.cookies):
            return False
        if self._harmless is not None and self._harmless.covers_all(fields):
            return False
        if self._exceptions.patterns and self._exceptions.covers(path, normal_path(path)):
            return False
        return not self.headers or any(name in self.headers for name in fields.names())


class SiteRules:
    """What a site wants, asked in the order of a request's life."""

    def __init__(
        self,
        config: SiteConfig,
        *,
        obeys_directives: bool = False,
        https: HttpsRules = NO_HTTPS_RULES,
    ) -> None:
        self.config = config
        self._https = https
        self._obeys_directives = obeys_directives  # Cache-Control of requests
        self.title = config.title
        self.hosts = config.hosts
        self.x_cache = config.x_cache
        self.limits = Limits(config.limits)
        self.cors = Cors(config.cors)
        self.selection = Selection(config.key)
        self.compression = Compression(config.compression)
        self.pages: tuple[Page, ...] = read_pages(config.error_page)
        self.query = make_query(config)
        self._ttl = TtlRules(config.ttl)
        self._allow = NetworkSet(config.access.allow)
        self._deny = NetworkSet(config.access.deny)
        self._named = [ClientRuleMatcher(rule) for rule in config.client]
        self._named_paths = [rule.paths for rule in self._named if rule.counts_hits]
        password_file = config.access.password_file
        self._password = None if password_file is None else Password(password_file)
        self._redirects = [(PathPattern(rule.path), rule) for rule in config.redirect]
        self._rewrites = [(PathPattern(rule.path), rule) for rule in config.rewrite]
        self._request_edits = Edits(config.request_headers)
        self.edited_names = NamePatterns((*self._request_edits.patterns, COOKIE_PREFIX + b"*"))
        self.ignored_headers = tuple(
            name.lower().encode("ascii") for name in config.key.ignored_headers
        )
        is_cut = self._request_edits.takes_away
        told = [name for name, fields in GROUPS.items() if not all(map(is_cut, fields))]
        self.vary_names = [name for name in told if not is_listed(name, self.ignored_headers)]
        """Groups of fields by which an answer may be another than the page."""
        app = b"x-requested-with"
        self.shares_apps = app in self.vary_names and app not in self.selection.names
        """Whether Android's apps, which name themselves in that field, get the page of all."""
        # A cookie in the key selects its own variant, so it does not make a request personal.
        names = ["*"] if is_cut(b"cookie") else [*config.key.cookies, *config.key.ignored_cookies]
        self.ignored_cookies = IgnoredCookies(name.encode("ascii") for name in names)
        self._bypass = [_Bypass(rule, self.ignored_cookies) for rule in config.bypass]
        self._response_edits = Edits(config.response_headers)
        self._signed = PathSet(config.signed.paths)
        self._secrets = {
            key.id: read_secret(key.file).reveal().encode("ascii") for key in config.signed.key
        }
        self._strips_set_cookie = config.cache.set_cookie == "strip"
        self.may_deny = bool(
            (self._allow or self._deny or self._redirects or self._secrets)
            or (https.redirects or self.limits.counts_hits or self.cors.is_needed)
            or (self._named_paths or self._password or self._rewrites)
        )
        """Whether there is a request that `is_network_allowed`, `find_denial` or the limits would
        end.
        """
        self.may_deny_misses = (self.limits.is_needed and not self.limits.counts_hits) or any(
            rule.action != "allow" and not rule.counts_hits for rule in self._named
        )
        """The same for rules that leave hits alone: only Python may ask the origin then."""
        self._reshapes = bool(
            (self._response_edits or self._strips_set_cookie or self.cors.is_needed)
            or https.hsts_s
            or (self.selection.is_needed or self.pages or self.compression.is_needed or self._ttl)
        )

    # ------------------------------------------------- for the native engine

    @property
    def native_flags(self) -> int:
        """The bits of the engine's table that keep it from answering what a rule must see."""
        flags = 0
        applies_to_all = (
            self._allow or self._deny or self.limits.counts_hits or self.selection.is_needed
        )
        if self._password is not None or any(paths.is_any for paths in self._named_paths):
            flags |= rules_hosts.ALWAYS_PYTHON
        if applies_to_all or any(rule.headers and rule.paths.is_any for rule in self._bypass):
            flags |= rules_hosts.ALWAYS_PYTHON
        for rule in self._bypass:
            flags |= rule.cookie_flag if rule.paths.is_any else 0
        if self.cors.is_needed and not self.cors.is_open:
            flags |= rules_hosts.PYTHON_WITH_ORIGIN
        flags |= rules_hosts.PYTHON_WITH_DIRECTIVES if self._obeys_directives else 0
        flags |= rules_hosts.PYTHON_BY_HTTP if self._https.redirects else 0
        flags |= 0 if self.query.counts_scheme else rules_hosts.ANY_SCHEME
        flags |= 0 if self.query.keeps_query else rules_hosts.QUERY_NONE
        flags |= 0 if self.query.allow is None else rules_hosts.QUERY_ALLOW
        flags |= rules_hosts.QUERY_SORT if self.query.sorts else 0
        for name, flag in rules_hosts.NO_IMPLICIT_VARY_FLAGS.items():
            flags |= 0 if name in self.vary_names else flag
        return flags | (rules_hosts.X_CACHE if self.x_cache else 0)

    @property
    def treats_all_alike(self) -> bool:
        """Whether, of the requests that the engine need not show, no rule looks at a path, a client
        or a count: what is done to one miss can then be done to all that ask and speak alike."""
        config = self.config
        return not (
            (self._request_edits or self._rewrites or self._ttl or self._secrets)
            or (self.limits.is_needed or self.cors.is_needed or self.selection.is_needed)
            or (config.early_hints or config.speculation_rules or self.may_deny_misses)
            or not all(PathSet(edit.path).is_any for edit in config.response_headers)
        )

    @property
    def guarded_paths(self) -> list[bytes]:
        """Patterns of paths that the engine must not answer by itself."""
        sets = [self._signed, *(paths for paths in self._named_paths if not paths.is_any)]
        sets += [rule.paths for rule in self._bypass if not rule.paths.is_any]
        sets += [
            rule.paths
            for rule in self._bypass
            if rule.paths.is_any and not rule.cookie_flag and not rule.headers
        ]
        sets.append(PathSet(pattern.text for pattern, _ in self._redirects))
        return list(dict.fromkeys(text for paths in sets for text in paths.engine_patterns))

    # ------------------------------------------------------ before the cache

    def is_network_allowed(self, facts: AnyRequest) -> Denial | None:
        """Whether a client's network is let in."""
        if not self._allow and not self._deny:
            return None
        address = facts.client_address
        is_allowed = not self._allow or address in self._allow
        if is_allowed and address not in self._deny:
            return None
        return Denial(
            403, "Access denied: this site does not accept requests from your network", "access"
        )

    def too_many(self, wait_s: int) -> Denial:
        """The answer to a client that asks too much. Source: RFC 6585 section 4."""
        lines = ((b"Retry-After", b"%d" % wait_s),)
        return Denial(429, "Too many requests; try again later", "rate-limited", lines)

    def refuse_named(
        self, facts: AnyRequest, fields: Headers, *, is_miss: bool = False
    ) -> Denial | None:
        """Whether a rule refuses the client by name: one for all requests, or for misses."""
        rule = find_rule(self._named, facts, fields)
        if rule is None or rule.action != "deny" or rule.counts_hits == is_miss:
            return None
        return Denial(
            403,
            "Access denied: this site does not accept requests from your user agent or network",
            "client-denied",
        )

    def count_named(
        self, facts: AnyRequest, fields: Headers, now_ms: int, *, is_miss: bool = False
    ) -> Denial | None:
        """Counts a request against the rule that slows its client down, and a wrong password."""
        rule, wait_ms = find_rule(self._named, facts, fields), 0.0
        if rule is not None and rule.counts_hits != is_miss:
            wait_ms = rule.take(now_ms)
        if wait_ms:
            return replace(self.too_many(math.ceil(wait_ms / _MS_PER_S)), reason="client-throttled")
        if is_miss:
            return self.refuse_named(facts, fields, is_miss=True)
        if self._password is not None:
            wait_ms = self._password.count_guess(facts.client_address, fields, now_ms)
        return self.too_many(math.ceil(wait_ms / _MS_PER_S)) if wait_ms else None

    def without_password(self, fields: Headers) -> Headers:
        """The site's own password is for nobody behind this rule: no cache, origin or node."""
        return fields if self._password is None else fields.without(b"authorization")

    @property
    def is_https_shared(self) -> bool:
        """Whether clients come by https alone, and the keys that they share begin with http."""
        return self._https.redirects and not self.query.counts_scheme

    def find_denial(self, facts: AnyRequest, fields: Headers, now_s: int) -> Denial | None:
        """The answer that a rule gives by itself: a redirect, a preflight, a refused signature."""
        location = self._https.find_location(facts)
        if location is not None:
            return Denial(308, "", "https-redirect", ((b"Location", location),))
        if (rejection := self.refuse_named(facts, fields)) is not None:
            return rejection
        path = path_of(facts.target)
        for pattern, redirect in self._redirects:
            stars = pattern.match(path)
            if stars is not None:
                if is_traversal(redirect.to, stars):
                    return _TRAVERSAL
                query = rules_signed.strip(facts.target)[len(path) :]
                location = fill_target(redirect.to, stars, query)
                if location.removeprefix(facts.scheme + b"://" + facts.authority) == facts.target:
                    continue  # The client is already there, and a redirect would loop.
                return Denial(redirect.status, "", "redirect", ((b"Location", location),))
        if facts.method == b"OPTIONS":
            lines = self.cors.preflight(fields)
            if lines is not None:
                return Denial(204, "", "preflight", tuple(lines))
        if self._password is not None and not self._password.is_given(fields):
            challenge = (b"WWW-Authenticate", b'Basic realm="site", charset="UTF-8"')
            return Denial(
                401, "This site requires a username and password", "password", (challenge,)
            )
        if self._secrets and self._signed.protects(path):
            fault = rules_signed.find_signature_error(
                self._secrets, facts.authority, facts.target, now_s, plainest_path
            )
            if fault is not None:
                return Denial(
                    403, "Access denied: the URL signature is missing, invalid or expired", fault
                )
        return self.refuse_traversal(facts.target)

    def refuse_traversal(self, target: bytes) -> Denial | None:
        """Return a 400 if the rewrite of `target` could lead out of its rule's directory."""
        found = self._find_rewrite(path_of(target))
        return _TRAVERSAL if found is not None and is_traversal(*found) else None

    def _find_rewrite(self, path: bytes) -> tuple[str, tuple[bytes, ...]] | None:
        """Return the template and the captures of the first rewrite that matches."""
        for pattern, rewrite in self._rewrites:
            if (stars := pattern.match(path)) is not None:
                return rewrite.to, stars
        return None

    def bypasses(self, facts: AnyRequest, fields: Headers) -> bool:
        """Whether the request neither reads nor writes the cache."""
        if not self._bypass:
            return False
        path = path_of(facts.target)
        return any(rule.is_for(fields, path) for rule in self._bypass)

    def name_matches(
        self, path: bytes, normal: bytes, fields: Headers, stored: StoredResponse | None
    ) -> list[str]:
        """The rules that a request meets, by their place in the configuration, for people."""
        named = [
            (f"redirect {rule.path}", pattern.match(path) is not None)
            for pattern, rule in self._redirects
        ]
        named += [
            (f"rewrite {rule.path}", pattern.match(path) is not None)
            for pattern, rule in self._rewrites
        ]
        named += [
            (f"bypass {' '.join(pattern.text for pattern in rule.paths.patterns) or '*'}", True)
            for rule in self._bypass
            if rule.is_for(fields, path)
        ]
        named += [("signed", bool(self._secrets) and self._signed.protects(path))]
        own = self._ttl.name_matches(path, normal, stored)
        return [*(name for name, is_met in named if is_met), *own]

    def select(self, fields: Headers) -> Headers:
        """The request's fields as cache keys and variants are made of them."""
        return self.compression.reduce(self.selection.request(fields))

    def without_edited(self, facts: AnyRequest, fields: Headers) -> Headers:
        """The request without what the operator's edits take away or replace: the origin does not
        choose by it."""
        if not self._request_edits:
            return fields
        kept = {*self.selection.names, *([_ACCEPT_ENCODING] if self.compression.is_needed else [])}
        return self._request_edits.strip(fields, path_of(facts.target), kept)

    # --------------------------------------------------- towards the origin

    def origin_target(self, facts: AnyRequest, *, is_cached: bool) -> bytes:
        """What the origin is asked for: of a cacheable request exactly what the key says."""
        if is_cached:
            target = target_of_key(facts.key, facts.authority)
        else:
            target = rules_signed.strip(facts.target) if self._secrets else facts.target
        path = path_of(target)
        found = self._find_rewrite(path)
        return target if found is None else fill_target(*found, target[len(path) :])

    def origin_fields(self, facts: RequestEvent, fields: Headers) -> Headers:
        """The request's fields after the operator's edits."""
        fields = self.selection.forwarded(fields)
        if not self._request_edits:
            return fields
        path = path_of(facts.target)
        return self._request_edits.apply(fields, path, normal_path(path))

    # ------------------------------------------------------------- way back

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
        path = path_of(facts.target)
        normal = normal_path(path) if self._response_edits or self._ttl else path
        told = fields.without(RULE_FIELD, GRACE_FIELD)
        fields = self._https.add_hsts(facts, told, self.query)
        revalidated = stored if status == 304 else None
        scope = Scope.SHARED
        if self._response_edits:
            basis = told if revalidated is None else revalidated.without(*told.names()).extend(told)
            meant = (stored_status or 200) if status == 304 else status
            scope = self._find_scope(cache_request, path, normal, meant, basis)
            fields = limit_edits(told, self._response_edits.apply(fields, path, normal), scope)
        unstripped = None
        if fields.has_any(SET_COOKIE_HEADERS) and self.config.cache.set_cookie != "store":
            personal = limit_edits(told, fields, Scope.BROWSER) if scope is Scope.SHARED else fields
            if self._strips_set_cookie and method in _PLAIN_METHODS:
                unstripped = personal.only(_UNSTRIPPED)
                fields = fields.without_set(SET_COOKIE_HEADERS)
            else:
                fields = personal
        is_edited = self._response_edits.have_changed_lifetime(told, fields)
        fields = self.selection.response(self.cors.stored_fields(fields))
        if revalidated is not None:
            fields = updated_encoded_fields(fields, revalidated)
        elif status == 304:
            fields = confirmed_fields(fields, request, request.get(_ACCEPT_ENCODING))
        else:
            response, fields, length = self._reshape_body(request, response, fields, length, method)
        evaluated = self._ttl.apply(
            facts.target,
            normal,
            status if revalidated is None else stored_status,
            fields,
            now_s,
            stored=revalidated,
        )
        if is_edited:
            evaluated = evaluate_edit(evaluated, told, now_s)
        if revalidated is None and self._is_of_one_person(request, told):
            evaluated = evaluated.without(b"vary").extend([(b"Vary", b"*")])
        return Shaped(response, fields, evaluated, length, unstripped)

    def _find_scope(
        self, request: CacheRequest, path: bytes, normal: bytes, status: int, fields: Headers
    ) -> Scope:
        scope = classify_response(request, status, fields, self.selection.names)
        is_forced = scope is Scope.BROWSER and self._ttl.is_forced(path, normal, status, fields)
        return Scope.SHARED if is_forced else scope

    def _is_of_one_person(self, request: Headers, told: Headers) -> bool:
        """Whether its origin says that an answer depends on cookies, of which the key knows only
        some, and one of the others may mean a login."""
        if b"cookie" not in self.selection.handled or self.ignored_cookies.covers_all(request):
            return False
        return b"cookie" in (parse_vary(told) or ())

    def _reshape_body(
        self,
        request: Headers,
        response: BodySource,
        fields: Headers,
        length: int | None,
        method: bytes,
    ) -> tuple[BodySource, Headers, int | None]:
        """The body as the client gets it, and fields that fit it; to HEAD the fields of a GET."""
        head = response.head
        for page in self.pages:
            if page.replaces(head.status):
                fields = fields.without(*_BODY_FIELDS).append(b"Content-Type", page.media_type)
                length = len(page.body)
                new_head = replace(head, content_length=length)
                return ReplacedResponse(response, new_head, page.body), fields, length
        if not self.compression.is_for(head.status, fields, length):
            return response, fields, length
        fields = add_vary(fields, b"Accept-Encoding")
        coding = request.get(_ACCEPT_ENCODING)
        if coding is None:
            return response, fields, length
        fields = encoded_fields(fields, coding)
        if method == b"HEAD":  # only who compresses the body knows its length
            new_head = replace(head, content_length=None)
            return ReplacedResponse(response, new_head, b""), fields, None
        encoded = EncodedResponse(response, make_encoder(coding))
        return encoded, fields, encoded.head.content_length
