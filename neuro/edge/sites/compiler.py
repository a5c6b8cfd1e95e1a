"""Compiles a site's configuration into the rows of its rule table.

The engine tests the rows in order (zig/src/rules/rule_table.zig), so `compile_rules` defines the
order in which rules apply. A row holds conditions and one action. Each action is a pair of its
name and its record, which zig/src/rules/action.zig declares.
"""

from __future__ import annotations

import base64
import enum
import hashlib
import mimetypes
import re
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from neuro.abi import records
from neuro.abi.records import Action, Content, Limit, PathMode, RateLimit, Template
from neuro.config.file_snapshot import config_files
from neuro.config.secret import read_secret
from neuro.config.sites.access import (
    PAGE_LOAD_BURST,
    PAGE_LOAD_RATE_PER_S,
    STRICT_BURST,
    read_password_file,
)
from neuro.config.sites.conditions import Conditions, RequestRule, ResponseConditions, ResponseRule
from neuro.config.sites.rules import RESERVED_HEADERS, STORAGE_HEADERS
from neuro.config.sites.site_value_types import Rate, StatusRange
from neuro.config.sites.wildcard_values import CLIENT_ADDRESS_VARIABLE
from neuro.edge.sites.challenge_page import CONTENT_SECURITY_POLICY, render_page
from neuro.edge.sites.condition_encoding import ANY_PATH, encode_clauses
from neuro.edge.sites.navigation_retry import Mode
from neuro.engine.http.semantics import CONTENT_STATUSES, HEURISTIC_STATUSES
from neuro.telemetry.access_records import SYNTHETIC_REASONS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from neuro.config.sites.access import ChallengeRule
    from neuro.config.sites.rules import (
        CorsConfig,
        OriginRequestRule,
        RequestHeaderRule,
        RespondRule,
        ResponseHeaderRule,
        RewriteRule,
        TtlRule,
    )
    from neuro.config.sites.schema import SiteConfig

    Lines = Iterable[tuple[str, str]]


THROTTLE_BURST: Final = 10
"""Requests that a `throttle` client rule with a low rate admits at once."""
PASSWORD_GUESSES: Final = Rate(10, 60_000)
"""Limit on one client's wrong passwords, after a burst of as many."""
FALLBACK_WAIT_S: Final = 10
FALLBACK_RATE: Final = Rate(1, 1_000)
"""Limit on all clients of a challenge rule that have waited instead of solving the puzzle."""
FALLBACK_CLIENT_RATE: Final = Rate(15, 60_000)
FALLBACK_CLIENT_BURST: Final = PAGE_LOAD_BURST // 4
"""One such client may use 25% of that limit."""
SUBRESOURCE_PASSES: Final = 4
"""The subresources of all clients without a pass share the rate limit of this many passes."""
LIFETIME_HEADERS: Final = frozenset(
    ("cache-control", "cdn-cache-control", "surrogate-control", "expires", "last-modified")
)
"""A header rule that sets one of these may extend caching."""

# Without these, a partial, compressed or negotiated body would pass as the plain response.
_REMOVED_ONLY_BY_NAME: Final = frozenset(("content-encoding", "content-range", "vary"))
_NONE: Final[Action] = ("none", None)
_ALL: Final = RequestRule()
_TEXT: Final = "text/plain; charset=utf-8"
_NO_STORE: Final = ("Cache-Control", "no-store")
_NEVER_STORED: Final = (_NO_STORE, ("Vary", "*"))
"""The Cache API of service workers ignores `no-store`, but rejects `Vary: *`."""
_REPLACED: Final = {
    None: records.ErrorPageReplaces.GATEWAY_FAILURES,
    True: records.ErrorPageReplaces.ALL,
    False: records.ErrorPageReplaces.NONE,
}
"""Which responses of an origin an error page replaces, by its `replace_origin`."""
_NS_PER_MS: Final = 1_000_000
_EXTENSION_PATTERN: Final = re.compile(r".*\*.*\.[^/]+")
"""Matches a path pattern that selects files by their extension, such as `*.css`."""


class Tag(enum.IntFlag):
    """Classes of rows that an evaluation can skip."""

    ACCESS = 1
    """Admits, rejects or responds to a client. Skipped for requests that the engine admitted."""
    CLIENT_SPECIFIC = 2
    """Changes the origin request by something outside the cache key. Requests that match bypass the
    cache, so it is skipped for peer and background requests, which are made for the cache."""


Group = enum.IntEnum(
    "Group",
    "NONE CLIENT CHALLENGE PASSWORD FORWARD_AUTH BODY_LIMIT REWRITE ROUTE BUFFERING",
    start=0,
)
"""Kinds of rules of which only the first match applies."""


@dataclass(frozen=True, slots=True)
class Row:
    """One row of a rule table. A rule of the configuration may become several rows."""

    table: str
    """The rule's table below `[[site]]`, such as `redirect`, or a setting of the node."""
    index: int
    """Position of the rule in its array of tables, from 0."""
    conditions: Conditions
    action: Action = _NONE
    path_mode: PathMode = PathMode.BROAD
    group: Group = Group.NONE
    tags: Tag = Tag(0)  # noqa: RUF009 (immutable)
    is_for_misses: bool = False
    bypasses_cache: bool = False
    extra: tuple[Conditions, ...] = ()
    """More conditions that must match."""
    exception_mode: PathMode | None = None
    """The mode of `unless`, if it is not the opposite of `path_mode`."""
    exempts_robots_txt: bool = False
    is_shared: bool = False
    """Whether the rule affects cached responses, so that it may test only the cache key."""

    @property
    def is_for_delivery(self) -> bool:
        """Whether the row changes responses when they are sent, and not only before storage."""
        return self.action[0] in ("headers", "cors", "error-page")

    @property
    def is_for_engine(self) -> bool:
        """Whether the engine needs the row. Only Python reads the matches of the others."""
        return self.action is not _NONE or self.bypasses_cache or self.group is not Group.NONE

    @property
    def exemption(self) -> records.Exemption:
        """How the exceptions of a bypass select paths; see zig/src/http/caching/types.zig."""
        exceptions: tuple[Conditions, ...] = getattr(self.conditions, "unless", ())
        paths = [path for exception in exceptions for path in exception.path]
        if not (self.bypasses_cache and paths):
            return records.Exemption.NONE
        is_extension = any(map(_EXTENSION_PATTERN.fullmatch, paths))
        return records.Exemption.EXTENSION if is_extension else records.Exemption.PATH

    def to_rule(self) -> records.Rule:
        """Return the row as the engine takes it."""
        when, unless = encode_clauses(
            (self.conditions, *self.extra),
            self.path_mode,
            exception_mode=self.exception_mode,
            is_shared=self.is_shared,
            exempts_robots_txt=self.exempts_robots_txt,
        )
        return records.Rule(
            when=when,
            unless=unless,
            group=self.group,
            tags=self.tags,
            is_for_misses=self.is_for_misses,
            bypasses_cache=self.bypasses_cache,
            exemption=self.exemption,
            action=self.action,
        )


def compile_rules(
    site: SiteConfig, *, redirects_to_https: bool = False, hsts_s: int = 0
) -> list[Row]:
    """Return the rows of a site's rule table, in the order in which they apply.

    Raises:
        ConfigError, OSError: A file that a rule refers to is no longer usable.
    """
    # Rules for delivery come first, so that they also apply to the responses of later rules.
    delivery = [*_hsts(hsts_s), *_delivery_headers(site), *_cors(site.cors), *_error_pages(site)]
    access = [
        *_identity_removal(site),
        *_access_lists(site),
        *_rate_limits(site),
        *_client_rules(site),
        *_https_redirect(site, is_enabled=redirects_to_https),
        *_redirects(site),
        *_preflight(site.cors),
        *_challenges(site),
        *_passwords(site),
        *_signed_urls(site),
        *_body_limits(site),
        *_fixed_responses(site),
        *_forward_auth(site),
    ]
    origin = [
        *_bypasses(site),
        *_rewrites(site),
        *_origin_rules(site),
        *_ttl_rules(site),
        *_request_buffering(site),
    ]
    return [*delivery, *(replace(row, tags=Tag.ACCESS) for row in access), *origin, *_routes(site)]


# -- Responses that rules send.


def _template(
    status: int, reason: str, lines: Lines, content: Content, *, accepts_page: bool
) -> Template:
    all_lines = (("Cache-Status", f"NeuroCache; detail={reason}"), *lines)
    return Template(
        status, SYNTHETIC_REASONS.index(reason), _join(all_lines), content, accepts_page
    )


def _error(status: int, reason: str, text: str, *lines: tuple[str, str]) -> Template:
    content = Content(_TEXT, f"{text}\n")
    return _template(status, reason, (*_NEVER_STORED, *lines), content, accepts_page=True)


def _bodiless(status: int, reason: str, *lines: tuple[str, str]) -> Template:
    caching = () if status in (301, 308) else (_NO_STORE,)  # Browsers may keep permanent redirects.
    return _template(status, reason, (*caching, *lines), Content("", ""), accepts_page=False)


def _join(lines: Lines) -> str:
    unique = {name.lower(): f"{name}: {value}\r\n" for name, value in lines}
    return "".join(unique.values())


_TRAVERSAL: Final = _error(400, "path-traversal", "The path contains a `..` segment")


def _too_many(reason: str = "rate-limited") -> Template:
    return _error(429, reason, "Too many requests; try again later")


def _limit(name: object, rate: Rate, burst: int, *, is_per_client: bool) -> Limit:
    """Return a limit whose counts survive a reload as long as `name`, rate and burst are equal."""
    digest = hashlib.blake2b(repr((name, rate, burst)).encode(), digest_size=8).digest()
    interval_ns = rate.period_ms * _NS_PER_MS // rate.events
    return Limit(int.from_bytes(digest, "little"), interval_ns, burst, is_per_client)


# -- Rules that apply when a response is sent.


def _hsts(max_age_s: int) -> Iterator[Row]:
    """Source: RFC 6797 section 7.2. An origin's own header takes precedence."""
    if max_age_s:
        line = _join([("Strict-Transport-Security", f"max-age={max_age_s}")])
        edit = records.HeaderEdit(["strict-transport-security"], [], line, is_default=True)
        yield Row("https.hsts", 0, RequestRule(scheme="https"), ("headers", edit))


def _public_path_cookies(site: SiteConfig) -> Iterator[Row]:
    """Keep an origin that has not received the client's session from replacing it.

    This applies at delivery, so the response does not become cacheable. Challenges and forward
    authentication need their own cookies.
    """
    if site.public_paths:
        unless = [ResponseConditions(status=(StatusRange(403, 403),))] if site.challenge else []
        if paths := tuple(path for each in site.forward_auth for path in each.path):
            unless.append(ResponseConditions(path=paths))
        rule = ResponseRule(path=site.public_paths, methods=("GET",), unless=tuple(unless))
        action: Action = ("headers", records.HeaderEdit(["set-cookie"], [], "", is_default=False))
        # The last request header rule is the one that `public_paths` implies.
        yield Row("request_headers", len(site.request_headers) - 1, rule, action, PathMode.DECODED)


def _delivery_headers(site: SiteConfig) -> Iterator[Row]:
    yield from _public_path_cookies(site)
    for index, rule in enumerate(site.response_headers):
        if not (edit := rule.split()[1]).is_empty:
            names = [name.lower() for name in (*edit.remove, *dict(edit.set))]
            has_pattern = any("*" in name for name in names)
            protected = sorted(RESERVED_HEADERS | STORAGE_HEADERS) if has_pattern else []
            change = records.HeaderEdit(names, protected, _join(edit.set), is_default=False)
            action: Action = ("headers", change)
            yield Row("response_headers", index, edit, action, PathMode.DECODED)


def _cors_rows(config: CorsConfig, action: Action) -> Iterator[Row]:
    for when in (config.when or (Conditions(),)) if config.origins else ():
        rule = RequestRule(unless=config.unless)
        yield Row("cors", 0, rule, action, PathMode.STRICT, extra=(when,))


def _cors(config: CorsConfig) -> Iterator[Row]:
    lines = [("Access-Control-Allow-Credentials", "true")] if config.credentials else []
    lines += [("Access-Control-Expose-Headers", ", ".join(config.expose))] if config.expose else []
    origins = [] if "*" in config.origins else list(config.origins)
    # Browsers omit the default port.
    origins += [origin.removesuffix(":*") for origin in origins if origin.endswith(":*")]
    return _cors_rows(config, ("cors", records.CorsPolicy(origins, _join(lines))))


def _error_pages(site: SiteConfig) -> Iterator[Row]:
    for index, page in enumerate(site.error_page):
        media_type = mimetypes.guess_type(page.file.name)[0] or "text/html"
        media_type += "; charset=utf-8" if media_type.startswith("text/") else ""
        content = Content(media_type.encode("ascii"), config_files.read(page.file))
        action: Action = ("error-page", records.ErrorPage(_REPLACED[page.replace_origin], content))
        yield Row("error_page", index, page, action, PathMode.DECODED, is_shared=True)


# -- Rules that admit, reject or respond to a request.


def _access_lists(site: SiteConfig) -> Iterator[Row]:
    text = "Access denied: this site does not accept requests from your network"
    denied: Action = ("respond", _error(403, "access", text))
    for index, rule in enumerate(site.access):
        if rule.deny:
            yield Row("access", index, rule, denied, extra=(Conditions(networks=rule.deny),))
        if rule.allow:
            others = RequestRule(unless=(Conditions(networks=rule.allow),))
            yield Row("access", index, rule, denied, extra=(others,))
        if methods := rule.allow_methods:
            implied = ("HEAD",) if "GET" in methods and "HEAD" not in methods else ()
            allow = ("Allow", ", ".join((*methods, *implied)))  # RFC 9110 section 15.5.6
            action: Action = ("respond", _error(405, "method-denied", "Method not allowed", allow))
            others = RequestRule(unless=(Conditions(methods=methods),))
            yield Row("access", index, rule, action, extra=(others,))


def _choose_burst(rule: RequestRule, rate: Rate, burst_min: int) -> int:
    """Return a burst that admits a page load if the rule's rate is meant for browsing."""
    is_fast = rate.events * 1_000 >= PAGE_LOAD_RATE_PER_S * rate.period_ms
    return PAGE_LOAD_BURST if is_fast and _matches_get(rule) else burst_min


def _matches_get(rule: RequestRule) -> bool:
    is_excepted = any("GET" in exception.methods for exception in rule.unless)
    return (not rule.methods or "GET" in rule.methods) and not is_excepted


def _covers_site(rule: RequestRule) -> bool:
    has_all_paths = not rule.path or not ANY_PATH.isdisjoint(rule.path)
    return has_all_paths and not rule.query and _matches_get(rule)


def _rate_limits(site: SiteConfig) -> Iterator[Row]:
    # The specific limits come first, so that what they reject does not use up the site's limit.
    for index, rule in enumerate(site.rate_limit):
        burst_min = PAGE_LOAD_BURST if _covers_site(rule) else STRICT_BURST
        burst = rule.burst or _choose_burst(rule, rule.rate, burst_min)
        limit = _limit(rule, rule.rate, burst, is_per_client=True)
        action: Action = ("rate-limit", RateLimit([limit], _too_many()))
        yield Row("rate_limit", index, rule, action, is_for_misses=rule.applies_to == "misses")
    config, limits = site.limits, []
    if config.client_rate is not None:
        limits.append(_limit("client", config.client_rate, config.client_burst, is_per_client=True))
    if config.site_rate is not None:
        limits.append(_limit("site", config.site_rate, config.site_burst, is_per_client=False))
    if limits:
        action = ("rate-limit", RateLimit(limits, _too_many()))
        is_for_misses = config.applies_to == "misses"
        yield Row("limits", 0, _unless_exempt(site), action, is_for_misses=is_for_misses)


def _unless_exempt(site: SiteConfig) -> RequestRule:
    exempt = site.limits.exempt
    return RequestRule(unless=(Conditions(networks=exempt),)) if exempt else _ALL


def _client_rules(site: SiteConfig) -> Iterator[Row]:
    text = "Access denied: this site does not accept requests from your user agent or network"
    for index, rule in enumerate(site.client):
        action: Action = (
            ("respond", _error(403, "client-denied", text)) if rule.action == "deny" else _NONE
        )
        if rule.rate is not None:
            burst = _choose_burst(rule, rule.rate, THROTTLE_BURST)
            limit = _limit(rule, rule.rate, burst, is_per_client=False)
            action = ("rate-limit", RateLimit([limit], _too_many("client-throttled")))
        yield Row(
            "client",
            index,
            rule,
            action,
            path_mode=PathMode.STRICT if rule.action == "allow" else PathMode.BROAD,
            group=Group.CLIENT,
            is_for_misses=rule.applies_to == "misses",
            exempts_robots_txt=True,
        )


def _https_redirect(site: SiteConfig, *, is_enabled: bool) -> Iterator[Row]:
    """Source: RFC 9110 section 15.4.9 (308 keeps the method and the body)."""
    if is_enabled or site.serves_dashboard:
        action: Action = ("redirect-to-https", _bodiless(308, "https-redirect"))
        table = "https.redirect" if is_enabled else "hosts"
        yield Row(table, 0, RequestRule(scheme="http"), action)


def _redirects(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.redirect):
        url, mark, fragment = rule.to.partition("#")
        redirect = records.Redirect(
            from_=rule.path,
            to=url.removesuffix("?"),
            fragment=mark + fragment,
            keeps_query=not url.endswith("?"),
            response=_bodiless(rule.status, "redirect"),
            traversal=_TRAVERSAL,
        )
        action: Action = ("redirect", redirect)
        yield Row("redirect", index, rule, action, PathMode.NORMALIZED)


def _preflight(config: CorsConfig) -> Iterator[Row]:
    def allowed(names: tuple[str, ...]) -> records.Allowed:
        # Browsers expand only a lone `*`, and only in requests without credentials.
        listed = [n for n in names if "*" not in n or (n == "*" and not config.credentials)]
        patterns = [name.lower() for name in names if name not in listed]
        return records.Allowed(", ".join(listed), patterns)

    vary = ("Vary", "Origin, Access-Control-Request-Method, Access-Control-Request-Headers")
    preflight = records.Preflight(
        methods=allowed(config.methods),
        headers=allowed(config.headers),
        max_age_s=config.max_age_ms // 1_000,
        response=_bodiless(204, "preflight", vary),
    )
    return _cors_rows(config, ("preflight", preflight))


def _challenge_policy(rule: ChallengeRule, burst: int) -> records.ChallengePolicy:
    return records.ChallengePolicy(
        rule.difficulty,
        rule.ttl_ms // 1_000,
        _limit(rule, rule.rate, burst, is_per_client=False),
    )


def _challenge_page(mode: Mode, wait_s: int | None) -> Template:
    lines = (*_NEVER_STORED, ("Content-Security-Policy", CONTENT_SECURITY_POLICY))
    content = Content("text/html; charset=utf-8", render_page(mode, wait_s))
    return _template(403, "challenge", lines, content, accepts_page=False)


def _subresource_limits(rule: ChallengeRule, burst: int) -> tuple[Limit, Limit]:
    shared_rate = Rate(SUBRESOURCE_PASSES * rule.rate.events, rule.rate.period_ms)
    name = (rule, "subresources")
    return (
        _limit(name, rule.rate, burst, is_per_client=True),
        _limit(name, shared_rate, SUBRESOURCE_PASSES * burst, is_per_client=False),
    )


def _challenges(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.challenge):
        burst_min = PAGE_LOAD_BURST if _covers_site(rule) else STRICT_BURST
        burst = _choose_burst(rule, rule.rate, burst_min)
        policy = _challenge_policy(rule, burst)
        limit = _limit((rule, "fallback"), FALLBACK_RATE, PAGE_LOAD_BURST, is_per_client=False)
        own = _limit(
            (rule, "client"), FALLBACK_CLIENT_RATE, FALLBACK_CLIENT_BURST, is_per_client=True
        )
        fallback = (
            records.ChallengeFallback(FALLBACK_WAIT_S, (own, limit)) if rule.fallback else None
        )
        is_for_misses = rule.applies_to == "misses"
        first, second, third = (
            _challenge_page(mode, FALLBACK_WAIT_S if fallback else None) for mode in Mode
        )
        challenge = records.Challenge(
            policy=policy,
            fallback=fallback,
            admits_subresources=is_for_misses,
            subresource_limits=_subresource_limits(rule, burst),
            pages=(first, second, third),
            too_many=_too_many(),
        )
        action: Action = ("challenge", challenge)
        yield Row(
            "challenge",
            index,
            rule,
            action,
            group=Group.CHALLENGE,
            is_for_misses=is_for_misses,
            exempts_robots_txt=True,
        )


def _identity_removal(site: SiteConfig) -> Iterator[Row]:
    """An origin trusts identity headers on every path, including those that no rule protects."""
    names = {name.lower() for rule in site.forward_auth for name in rule.copy_headers}
    # The server needs the client's credentials. The engine replaces them afterward.
    if removed := sorted(names - {"authorization"}):
        yield Row("forward_auth", 0, _ALL, ("remove-identity", records.RemoveIdentity(removed)))


def _forward_auth(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.forward_auth):
        origin_set = 1 + len(site.route) + index  # See `SiteConfig.origin_sets`.
        copied = sorted({name.lower() for name in rule.copy_headers})
        auth = records.ForwardAuth(origin_set, rule.url.target, records.NameSet(copied), _TRAVERSAL)
        action: Action = ("forward-auth", auth)
        row = Row("forward_auth", index, rule, action, group=Group.FORWARD_AUTH)
        yield replace(row, bypasses_cache=not rule.cache)


def _passwords(site: SiteConfig) -> Iterator[Row]:
    header = ("WWW-Authenticate", 'Basic realm="site", charset="UTF-8"')
    challenge = _error(401, "password", "This site requires a username and password", header)
    guesses = _limit("password", PASSWORD_GUESSES, PASSWORD_GUESSES.events, is_per_client=True)
    for index, rule in enumerate(site.access):
        if rule.password_file is not None:
            secret = read_password_file(rule.password_file).reveal()
            digest = hashlib.sha256(base64.b64encode(secret.encode("ascii"))).digest()
            action: Action = (
                "password",
                records.Password(digest, challenge, RateLimit([guesses], _too_many())),
            )
            yield Row("access", index, rule, action, group=Group.PASSWORD)


def _signed_urls(site: SiteConfig) -> Iterator[Row]:
    config = site.signed
    text = "Access denied: the URL signature is missing, invalid or expired"
    failures = (
        _error(403, "signature-missing", text),
        _error(403, "signature-malformed", text),
        _error(403, "signature-wrong", text),
        _error(403, "signature-expired", text),
    )
    keys = [records.SigningKey(key.id, read_secret(key.file).reveal()) for key in config.key]
    action: Action = ("signature", records.Signature(keys, failures))
    for when in (config.when or (Conditions(),)) if config.paths else ():
        rule = RequestRule(path=config.paths, unless=config.unless)
        yield Row("signed", 0, rule, action, extra=(when,))


def _body_limits(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.body_limit):
        text = f"The request body is larger than {rule.bytes_max} bytes"
        response = _error(413, "body-too-large", text)
        action: Action = ("body-limit", records.BodyLimit(rule.bytes_max, response))
        yield Row("body_limit", index, rule, action, group=Group.BODY_LIMIT)


def _fixed_responses(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.respond):
        mode = PathMode.BROAD if rule.status >= 400 else PathMode.NORMALIZED
        yield Row("respond", index, rule, ("respond", _fixed_response(rule)), mode)


def _fixed_response(rule: RespondRule) -> Template:
    lines = [line for line in rule.set if line[0].lower() != "content-type"]
    named = next((line[1] for line in rule.set if line not in lines), rule.content_type)
    content = Content(named if rule.body else "", rule.body)
    return _template(
        rule.status, "fixed-response", (_NO_STORE, *lines), content, accepts_page=not rule.body
    )


# -- Rules for the cache and the origin.


def _request_buffering(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.request_buffering):
        buffering = records.ActionRequestBuffering(records.BufferingMode(rule.mode))
        action: Action = ("request-buffering", buffering)
        # An unusual spelling of a path must not turn buffering off.
        mode = PathMode.BROAD if rule.mode == "always" else PathMode.STRICT
        yield Row("request_buffering", index, rule, action, mode, Group.BUFFERING)


def _bypasses(site: SiteConfig) -> Iterator[Row]:
    if site.serves_dashboard:
        yield Row("origins", 0, _ALL, bypasses_cache=True)
    for index, rule in enumerate(site.bypass):
        yield Row("bypass", index, rule, bypasses_cache=True)


def _for_origin(row: Row, rule: OriginRequestRule, site: SiteConfig) -> Row:
    """Keep a rule that changes the origin request from leaking into responses that are shared."""
    is_specific = any(rule.find_unkeyed(site.key))
    tags = Tag.CLIENT_SPECIFIC if is_specific else Tag(0)
    return replace(row, tags=tags, bypasses_cache=not rule.cache, is_shared=rule.cache)


def _rewrites(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.rewrite):
        rewrite = records.Rewrite(rule.path, rule.to, _reversed_prefixes(rule), _TRAVERSAL)
        action: Action = ("rewrite", rewrite)
        row = Row("rewrite", index, rule, action, PathMode.NORMALIZED, Group.REWRITE)
        yield _for_origin(row, rule, site)


def _reversed_prefixes(rule: RewriteRule) -> records.Prefixes | None:
    """Return the origin's and the public directory if the rule maps all of one to the other."""
    origin, public = rule.to.removesuffix("/$1"), rule.path.removesuffix("/*")
    is_prefix = origin != rule.to and not any(char in origin + public for char in "*$?")
    is_reversible = is_prefix and replace(rule, path="/*").is_unconditional
    return records.Prefixes(origin, public) if is_reversible and rule.reverse else None


def _routes(site: SiteConfig) -> Iterator[Row]:
    for index, rule in enumerate(site.route):
        action: Action = ("route", records.RouteAction(rule.path, rule.base_path, _TRAVERSAL))
        row = Row("route", index, rule, action, PathMode.NORMALIZED, Group.ROUTE)
        # No spelling of an excepted path may reach the origins of the route.
        yield _for_origin(replace(row, exception_mode=PathMode.NORMALIZED), rule, site)
    if not site.origins:
        not_found: Action = ("respond", _error(404, "no-route", "Not found"))
        yield Row("origins", 0, _ALL, not_found, group=Group.ROUTE)


def _origin_rules(site: SiteConfig) -> Iterator[Row]:
    if (count_max := site.limits.client_in_flight_max) is not None:
        action: Action = ("in-flight-limit", records.ActionInFlightLimit(count_max))
        yield Row("limits", 0, _unless_exempt(site), action)
    for index, rule in enumerate(site.request_headers):
        action = ("request-headers", _header_edit(rule, rule.remove_cookies))
        row = Row("request_headers", index, rule, action, _header_path_mode(rule))
        yield _for_origin(row, rule, site)
    for index, whole in enumerate(site.response_headers):
        if not (edit := whole.split()[0]).is_empty:
            action = ("storage-headers", _header_edit(edit))
            mode = _header_path_mode(edit)
            yield Row("response_headers", index, edit, action, mode, is_shared=True)


def _header_edit(
    rule: RequestHeaderRule | ResponseHeaderRule, removed_cookies: Iterable[str] = ()
) -> records.Edit:
    removed = [name.lower() for name in rule.remove]
    protected = RESERVED_HEADERS | _REMOVED_ONLY_BY_NAME.difference(removed)
    return records.Edit(
        removed=records.Removed(removed, records.NameSet(sorted(protected) if removed else [])),
        removed_cookies=list(removed_cookies),
        lines=[records.EditLine(line, line[1] == CLIENT_ADDRESS_VARIABLE) for line in rule.set],
    )


def _header_path_mode(rule: RequestHeaderRule | ResponseHeaderRule) -> PathMode:
    extends_caching = any(name.lower() in LIFETIME_HEADERS for name, _ in rule.set)
    return PathMode.STRICT if extends_caching else PathMode.DECODED


def _ttl(rule: TtlRule) -> Action:
    windows_ms = {
        "stale-while-revalidate": rule.stale_while_revalidate_ms,
        "stale-if-error": rule.stale_if_error_ms,
    }
    grace = ", ".join(f"{name}={ms // 1_000}" for name, ms in windows_ms.items() if ms is not None)
    headers = [sorted(set(each.lower().replace(",", " ").split())) for each in rule.cache_control]
    ttl_s = rule.ttl_ms // 1_000
    mode = records.TtlActionMode(rule.mode)
    action = records.TtlAction(mode, ttl_s, rule.check_content_type, grace, headers)
    return ("ttl", action._replace(is_published_only=rule.published_only))


def _ttl_rules(site: SiteConfig) -> Iterator[Row]:
    def statuses(codes: Iterable[int]) -> tuple[Conditions, ...]:
        ranges = tuple(StatusRange(code, code) for code in sorted(codes))
        return (ResponseConditions(status=ranges),)

    for index, rule in enumerate(site.ttl):
        is_cap = rule.mode == "cap"
        mode = PathMode.DECODED if is_cap else PathMode.STRICT
        implied: tuple[Conditions, ...] = ()
        if not rule.status:
            implied = statuses(HEURISTIC_STATUSES if is_cap else CONTENT_STATUSES)
        elif StatusRange(200, 200) in rule.status:
            implied = statuses([206])  # The cache stores a 206 as a part of the 200.
        yield Row("ttl", index, rule, _ttl(rule), mode, extra=implied, is_shared=True)
    # A rule without `status` never extends the TTL of an error, but it may shorten it.
    errors = statuses(HEURISTIC_STATUSES - CONTENT_STATUSES)
    for index, rule in enumerate(site.ttl):
        if not rule.status and rule.mode in ("override", "force"):
            cap = replace(rule, mode="cap", stale_while_revalidate_ms=None, stale_if_error_ms=None)
            yield Row("ttl", index, cap, _ttl(cap), PathMode.DECODED, extra=errors, is_shared=True)
