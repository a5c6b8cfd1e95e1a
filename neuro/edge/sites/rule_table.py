"""A site's compiled rules, and Python's access to the engine's function that evaluates them.

The engine evaluates the rules of every client request itself. Python calls the same function, which
then counts toward no rate limit, for the requests that it fetches or makes up: misses, prefetches,
peer requests, `ctl explain` and dry runs.
"""

from __future__ import annotations

import functools
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro import native
from neuro.abi import calls
from neuro.abi.encoding import encode
from neuro.abi.records import (
    Evaluated,
    EvaluationOptions,
    ImageFormat,
    ImageRules,
    KeyedCookie,
    KeyRules,
    Match,
    OriginRuleSettings,
    Rule,
    RuleResponse,
    Scheme,
    Site,
    SiteDescription,
    SiteRequest,
)
from neuro.edge.sites.compiler import Row, Tag
from neuro.edge.sites.condition_encoding import expand_plus
from neuro.edge.sites.signed_urls import PARAMETERS as SIGNATURE_PARAMETERS
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import NO_LOCATION
from neuro.errors import InvalidArgument
from neuro.telemetry.access_records import SYNTHETIC_REASONS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.abi.records import PathMode
    from neuro.config.sites.conditions import Conditions
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.http.headers import Header
    from neuro.engine.internal_request_info import AnyRequest

COOKIE_HEADER_PREFIX: Final = b"x-neurocache-cookie-"
DEVICE_HEADER: Final = b"x-device-class"
"""Headers that the engine derives for the cache key; see zig/src/rules/cache_key.zig."""


class SyntheticResponse(NamedTuple):
    """A response that a rule sends without the cache or an origin."""

    status: int
    reason: str
    headers: Headers
    """Without Date and Content-Length."""
    body: bytes

    @classmethod
    def from_native(cls, response: RuleResponse) -> SyntheticResponse:
        """Convert the engine's form of the response."""
        headers = Headers(line.partition(b": ")[::2] for line in response.header_lines.splitlines())
        return cls(response.status, SYNTHETIC_REASONS[response.reason], headers, response.body)


_TOO_LONG: Final = SyntheticResponse(414, "bad-request", Headers(), b"URI Too Long\n")


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of evaluating a rule table for one request."""

    table: RuleTable
    key: bytes = b""
    matches: tuple[Match, ...] = ()
    """The rules whose request conditions matched, as `find` reads them."""
    response: SyntheticResponse | None = None
    """The response of a rule; see `find_responder`."""
    bypasses_cache: bool = False
    base_path: bytes = b""
    rewritten: bytes = b""
    """The path after a rewrite, which may have a query of its own; empty without a rewrite."""

    def find(
        self, table: str | None = None, status: int = 0, content_type: bytes | None = None
    ) -> Iterator[Row]:
        """Yield the rows that match, in order: all, or those of the rules in `[[site.TABLE]]`.

        Args:
            status, content_type: The response. Without a status, only the request is tested.
        """
        for match in self.matches:
            row = self.table.rows[match.index_]
            if table in (None, row.table) and (
                not status
                or calls.rule_applies(self.table.site.address, match, status, content_type or b"")
            ):
                yield row

    @property
    def needs_authorization(self) -> bool:
        """Whether an authentication server must allow the request."""
        return any(self.find("forward_auth"))

    @property
    def evaluated(self) -> Evaluated:
        """The decision as the functions of `neuro.abi.calls` take it. Keep `table` alive."""
        return Evaluated(self.table.site.address, self.matches, self.base_path, self.rewritten)

    def find_responder(self) -> Row | None:
        """Return the row that sends `response`, or None."""
        if self.response is None or not self.matches:
            return None
        # A rule for misses responds only after all later rules have been tested.
        if self.response.reason == "challenge":
            return min(self.find("challenge"), key=lambda row: row.is_for_misses)
        if self.response.reason == "client-denied":
            denying = [row for row in self.find("client") if row.action[0] == "respond"]
            return min(denying, key=lambda row: row.is_for_misses)
        return self.table.rows[self.matches[-1].index_]


class RuleTable:
    """An immutable table of rules, together with the settings of the site's cache key."""

    def __init__(
        self,
        rows: Sequence[Row],
        *,
        key: KeyRules = KeyRules(),  # noqa: B008 (immutable)
        flags: int = 0,
        codings: Sequence[bytes] = (),
        origin: OriginRuleSettings = OriginRuleSettings(),  # noqa: B008 (immutable)
        ignored_cookies: Sequence[bytes] = (),
    ) -> None:
        """The arguments are the members of `Site` in zig/src/rules/site_table.zig."""
        self.rows = rows
        self.ignored_cookies = tuple(ignored_cookies)
        self._without_rules = Site(flags, key, codings, origin, rules=())
        rules = [row.to_rule() for row in rows if row.is_for_engine]
        self.encoded_for_engine = encode(self._without_rules._replace(rules=rules))
        """The site without its ignored cookies, and without the rows that only Python reads."""

    @functools.cached_property
    def site(self) -> native.CompiledSite:
        """The native table, which is loaded on first use because most sites are idle."""
        site = self._without_rules._replace(rules=[row.to_rule() for row in self.rows])
        return native.CompiledSite(encode(SiteDescription(site, self.ignored_cookies)))

    def evaluate(
        self,
        request: AnyRequest,
        headers: Iterable[Header],
        *,
        now_s: int = 0,
        skip: Tag = Tag(0),  # noqa: B008 (immutable)
        is_miss: bool = False,
        has_pass: bool = True,
    ) -> Decision:
        """Evaluate the rules for a request. Nothing is counted, so no rate limit rejects it.

        Args:
            request: Its `key` is not used. Without a `client_address`, rules that test the network
                are skipped.
            now_s: Unix time, for signed URLs.
            skip: Rows with one of these tags are not tested.
            is_miss: Also apply the rules with `applies_to = "misses"`.
            has_pass: Whether the client has passed the proof-of-work challenge.
        """
        place = getattr(request, "location", NO_LOCATION)
        options = EvaluationOptions(
            address=request.client_address,
            location=(int.from_bytes(place.country.encode("latin-1")), place.asn)
            if place
            else None,
            skipped_tags=skip,
            now_s=now_s,
            is_miss=is_miss,
            has_pass=has_pass,
        )
        found = calls.evaluate_rules(self.site.address, _describe(request, headers), options)
        if found is None:
            return Decision(self, response=_TOO_LONG)
        return Decision(
            table=self,
            key=found.key,
            matches=found.rules.matches,
            response=SyntheticResponse.from_native(found.response) if found.response else None,
            bypasses_cache=found.bypasses_cache,
            base_path=found.rules.base_path,
            rewritten=found.rules.rewritten,
        )

    def make_key(self, scheme: bytes, authority: bytes, target: bytes) -> bytes:
        """Return the primary cache key of a URL, without the suffix of implicit Vary.

        Raises:
            InvalidArgument: The authority is too long.
        """
        request = SiteRequest(b"GET", Scheme(scheme.decode()), authority, target)
        if (key := calls.make_key(self.site.address, request)) is None:
            raise InvalidArgument("cannot build a cache key: the host name is too long")
        return key

    def find_image_accept(self, request: AnyRequest, headers: Iterable[Header]) -> bytes:
        """Return the Accept value that selects an optimized image; empty for other requests."""
        return calls.find_image_accept(self.site.address, _describe(request, headers))


def _describe(request: AnyRequest, headers: Iterable[Header]) -> SiteRequest:
    # The request for a key that belongs to no site, such as that of an upload, has no scheme.
    scheme = Scheme.HTTPS if request.scheme == b"https" else Scheme.HTTP
    return SiteRequest(request.method, scheme, request.authority, request.target, list(headers))


class ConditionList:
    """Conditions that are not part of a site's rule table, matched by the same function."""

    def __init__(self, conditions: Iterable[Conditions], path_mode: PathMode) -> None:
        rows = [Row("", at, each, path_mode=path_mode) for at, each in enumerate(conditions)]
        self._table = RuleTable(rows)

    def to_rules(self) -> list[Rule]:
        """Return the conditions as rules without an action, for the engine to match."""
        return [row.to_rule() for row in self._table.rows]

    def find(self, request: AnyRequest, headers: Iterable[Header] = ()) -> tuple[int, bool] | None:
        """Return the position of the first conditions that match, or None.

        The second value is False if an origin may interpret the path so that they do not match.
        """
        matches = self._table.evaluate(request, headers).matches if self._table.rows else ()
        return (matches[0].index_, matches[0].is_certain) if matches else None


def name_cookie_header(pattern: str) -> bytes:
    """Return the lowercase name of the derived header for an item of `[site.key] cookies`."""
    return COOKIE_HEADER_PREFIX + pattern.lower().encode("ascii")


def list_selecting_names(site: SiteConfig) -> tuple[bytes, ...]:
    """Return the sorted, lowercase names of the headers that a site adds to its cache key."""
    key = site.key
    names = {name.lower().encode("ascii") for name in key.headers}
    names.update(map(name_cookie_header, key.cookies), [DEVICE_HEADER] * key.device)
    return tuple(sorted(names))


def make_key_rules(site: SiteConfig) -> KeyRules:
    """Return the settings of a site's cache key as the engine takes them."""
    key = site.key
    denied = [
        *expand_plus(key.ignored_parameters),
        *(SIGNATURE_PARAMETERS if site.signed.paths else ()),
    ]
    formats = [ImageFormat(name) for name in site.images.formats]
    return KeyRules(
        includes_scheme=key.scheme,
        includes_query=key.query == "all",
        allowed_parameters=expand_plus(key.query_allow),
        denied_parameters=denied,
        sorts_query=key.query_sort,
        cookies=[KeyedCookie(pattern, name_cookie_header(pattern)) for pattern in key.cookies],
        includes_device=key.device,
        selecting_names=list_selecting_names(site),
        images=ImageRules(site.images.path, sorted(site.images.widths), formats),
    )
