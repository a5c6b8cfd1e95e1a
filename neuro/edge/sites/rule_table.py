"""A site's compiled rules, and Python's access to the engine's function that evaluates them.

The engine evaluates the rules of every client request itself. Python calls the same function, which
then counts toward no rate limit, for the requests that it fetches or makes up: misses, prefetches,
peer requests, `ctl explain` and dry runs.
"""

from __future__ import annotations

import functools
import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro import native
from neuro.edge.sites.compiler import Row, Tag
from neuro.edge.sites.condition_encoding import expand_plus
from neuro.edge.sites.signed_urls import PARAMETERS as SIGNATURE_PARAMETERS
from neuro.engine.abi_constants import Encoded, encode
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import NO_LOCATION
from neuro.errors import InvalidArgument
from neuro.telemetry.access_records import SYNTHETIC_REASONS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.config.sites.conditions import Conditions
    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.sites.condition_encoding import PathMode
    from neuro.engine.http.headers import Header
    from neuro.engine.internal_request_info import AnyRequest

COOKIE_HEADER_PREFIX: Final = b"x-neurocache-cookie-"
DEVICE_HEADER: Final = b"x-device-class"
"""Headers that the engine derives for the cache key; see zig/src/rules/cache_key.zig."""

_INDEX_MASK: Final = 0xFFFF  # The layout of `Match` in zig/src/rules/rule_table.zig.
_IS_CERTAIN: Final = 1 << 31
_PLAIN_KEY: Final[tuple[object, ...]] = (True, True, [], [], False, [], False, [], ([], [], []))


class OriginRuleSettings(NamedTuple):
    """The members of `Settings` in zig/src/rules/origin/settings.zig, which documents them."""

    ignored_headers: Sequence[str] = []
    shares_apps: bool = False
    has_signed_urls: bool = False
    bucket_routes: Sequence[int] = []
    file_routes: Sequence[int] = []
    has_default_ttl: bool = False
    set_cookie: str = "no_store"
    required_cookies: Sequence[str] = []
    owns_cors: bool = False
    added_vary: Sequence[str] = []
    compressed_types: Sequence[str] = []
    compressed_bytes_min: int = 0
    tags: tuple[str, bytes, bytes] = ("", b"", b"")


class SyntheticResponse(NamedTuple):
    """A response that a rule sends without the cache or an origin."""

    status: int
    reason: str
    headers: Headers
    """Without Date and Content-Length."""
    body: bytes

    @classmethod
    def from_bytes(cls, data: bytes) -> SyntheticResponse:
        """Read what `describe` in zig/src/proxy/synthetic.zig writes."""
        head, _, body = data.partition(b"\r\n\r\n")
        status, reason, *lines = head.split(b"\r\n")
        headers = Headers([line.partition(b": ")[::2] for line in lines])
        return cls(int(status), SYNTHETIC_REASONS[int(reason)], headers, body)


_TOO_LONG: Final = SyntheticResponse(414, "bad-request", Headers(), b"URI Too Long\n")


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of evaluating a rule table for one request."""

    table: RuleTable
    key: bytes = b""
    matches: tuple[int, ...] = ()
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
            row = self.table.rows[match & _INDEX_MASK]
            if table in (None, row.table) and (
                not status or self.table.site.applies(match, status, content_type or b"")
            ):
                yield row

    @property
    def needs_authorization(self) -> bool:
        """Whether an authentication server must allow the request."""
        return any(self.find("forward_auth"))

    def call(self, name: str, *arguments: object) -> Any:
        """Call a function of zig/src/engine/origin_rules_abi.zig with this decision."""
        evaluated = (self.table.site.address, self.matches, self.base_path, self.rewritten)
        return native.call_caching_rule(name, evaluated, *arguments)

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
        return self.table.rows[self.matches[-1] & _INDEX_MASK]


class RuleTable:
    """An immutable table of rules, together with the settings of the site's cache key."""

    def __init__(
        self,
        rows: Sequence[Row],
        *,
        key: tuple[object, ...] = _PLAIN_KEY,
        flags: int = 0,
        codings: Sequence[bytes] = (),
        origin: OriginRuleSettings = OriginRuleSettings(),  # noqa: B008 (immutable)
        ignored_cookies: Sequence[bytes] = (),
    ) -> None:
        """The arguments are the members of `Site` in zig/src/rules/site_table.zig."""
        self.rows = rows
        self.ignored_cookies = tuple(ignored_cookies)
        self._head = encode((flags, key, list(codings), origin))
        self._encoded_rows = [Encoded(row.to_bytes()) for row in rows]

    @functools.cached_property
    def encoded_for_engine(self) -> bytes:
        """The site without its ignored cookies, and without the rows that only Python reads."""
        pairs = zip(self.rows, self._encoded_rows, strict=True)
        return self._head + encode([encoded for row, encoded in pairs if row.is_for_engine])

    @functools.cached_property
    def site(self) -> native.CompiledSite:
        """The native table, which is loaded on first use because most sites are idle."""
        rest = (self._encoded_rows, list(self.ignored_cookies))
        return native.CompiledSite(self._head + encode(rest))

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
        line = (request.method, request.scheme, request.authority, request.target)
        place = getattr(request, "location", NO_LOCATION)
        location = [(int.from_bytes(place.country.encode("latin-1")), place.asn)] if place else []
        options = ("decision", request.client_address, location, skip, now_s, is_miss, has_pass)
        try:
            key, matches, response, bypasses, *origin = self._query(line, headers, options)
        except InvalidArgument:
            return Decision(self, response=_TOO_LONG)
        return Decision(
            *(self, key, struct.unpack(f"<{len(matches) // 4}I", matches)),
            SyntheticResponse.from_bytes(response) if response else None,
            bool(bypasses),
            *origin,
        )

    def make_key(self, scheme: bytes, authority: bytes, target: bytes) -> bytes:
        """Return the primary cache key of a URL, without the suffix of implicit Vary.

        Raises:
            InvalidArgument: The authority is too long.
        """
        return self._query((b"GET", scheme, authority, target), (), ("key",))[0]

    def find_image_accept(self, request: AnyRequest, headers: Iterable[Header]) -> bytes:
        """Return the Accept value that selects an optimized image; empty for other requests."""
        line = (request.method, request.scheme, request.authority, request.target)
        return self._query(line, headers, ("image_accept",))[0]

    def _query(
        self, line: tuple[bytes, ...], headers: Iterable[Header], query: tuple[object, ...]
    ) -> list[bytes]:
        return self.site.query(encode((line, list(headers), query)))


class ConditionList:
    """Conditions that are not part of a site's rule table, matched by the same function."""

    def __init__(self, conditions: Iterable[Conditions], path_mode: PathMode) -> None:
        rows = [Row("", at, each, path_mode=path_mode) for at, each in enumerate(conditions)]
        self._table = RuleTable(rows)

    def find(self, request: AnyRequest, headers: Iterable[Header] = ()) -> tuple[int, bool] | None:
        """Return the position of the first conditions that match, or None.

        The second value is False if an origin may interpret the path so that they do not match.
        """
        matches = self._table.evaluate(request, headers).matches if self._table.rows else ()
        return (matches[0] & _INDEX_MASK, bool(matches[0] & _IS_CERTAIN)) if matches else None


def name_cookie_header(pattern: str) -> bytes:
    """Return the lowercase name of the derived header for an item of `[site.key] cookies`."""
    return COOKIE_HEADER_PREFIX + pattern.lower().encode("ascii")


def list_selecting_names(site: SiteConfig) -> tuple[bytes, ...]:
    """Return the sorted, lowercase names of the headers that a site adds to its cache key."""
    key = site.key
    names = {name.lower().encode("ascii") for name in key.headers}
    names.update(map(name_cookie_header, key.cookies), [DEVICE_HEADER] * key.device)
    return tuple(sorted(names))


def encode_key_rules(site: SiteConfig) -> tuple[object, ...]:
    """Return the members of `KeyRules` in zig/src/rules/cache_key.zig."""
    key = site.key
    denied = [
        *expand_plus(key.ignored_parameters),
        *(SIGNATURE_PARAMETERS if site.signed.paths else ()),
    ]
    return (
        *(key.scheme, key.query == "all", expand_plus(key.query_allow), denied, key.query_sort),
        [(pattern, name_cookie_header(pattern)) for pattern in key.cookies],
        key.device,
        list(list_selecting_names(site)),
        (list(site.images.path), sorted(site.images.widths), list(site.images.formats)),
    )
