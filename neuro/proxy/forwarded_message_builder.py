"""A client's request as it goes to an origin, and an origin's head as it goes to a client.

Owns: framing of forwarded requests and what is added in either direction. Never: which fields are
hop-by-hop or client claims (neuro.http.proxying.forwarding_headers knows), sending.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.cache import CacheRequest
from neuro.cache.key import has_implicit_vary
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.http.caching.surrogate_headers import capability_line
from neuro.http.caching.vary import selecting_values
from neuro.http.dates import format_date
from neuro.http.proxying.forwarding_headers import (
    Hop,
    client_response_fields,
    name_client_side,
    origin_request_fields,
    remove_base_path,
)
from neuro.http.proxying.implicit_vary import normalize_feed_reader
from neuro.http.proxying.request_header_classification import ADDRESSES, unkeyed_names
from neuro.overload.admission import Admission
from neuro.rules.application_tags import translate_tag_header
from neuro.upstream.client_concurrency import ClientConcurrency
from neuro.upstream.request import METHODS_WITH_CONTENT, UPGRADE, UpstreamRequest

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.engine.internal_request_info import AnyRequest
    from neuro.engine.settings import EdgeSettings
    from neuro.http.headers import Headers
    from neuro.native import RequestEvent
    from neuro.overload.priority_classifier import PriorityClassifier
    from neuro.rules.response_transform import BodySource
    from neuro.rules.site_rules import SiteRules

_CDN_LOOP = b"cdn-loop"
_ACCEPT_ENCODING = b"accept-encoding"
_DATA_FIELD, _DATA_PATH = b"x-nextjs-data", b"/_next/data/"
"""What routers of Next.js send, and whereto. Elsewhere the field takes `Location` out of redirects,
and whoever got the stored answer would be led nowhere (CVE-2026-44572)."""

_ANONYMOUS_HEADERS: Final = tuple(
    (name, ANONYMOUS_ADDRESS.encode("ascii")) for name in sorted(ADDRESSES)
)
_OF_CONNECTIONS: Final = (b"ntlm", b"negotiate")
"""Schemes whose login holds for the connection, not for the request (RFC 4559 section 6)."""


class Forwarder:
    """Writes requests for the origins of one site in the name of one node."""

    def __init__(
        self, cdn_id: bytes, rules: SiteRules, settings: EdgeSettings, line: PriorityClassifier
    ) -> None:
        self.cdn_id = cdn_id
        self.line = line
        self.concurrency = ClientConcurrency(rules.config.limits.client_in_flight_max or 0)
        self._rules = rules
        self._is_behind_proxies = bool(settings.trusted_proxies)
        self._trusts_forwarded_host = settings.trusts_forwarded_host

    def to_cache_request(
        self, facts: AnyRequest, fields: Headers, *, has_body: bool = False
    ) -> CacheRequest:
        """A client's request as the cache looks it up: with the fields that the origin will see."""
        hop = Hop(
            cdn_id=self.cdn_id,
            client_address=facts.client_address.encode("ascii"),
            scheme=facts.scheme,
            authority=facts.authority,
            minor_version=facts.minor_version,
            is_relayed=facts.is_relayed,
            trusts_forwarded_host=self._trusts_forwarded_host,
        )
        seen = self._rules.select(origin_request_fields(fields, hop))
        seen = self._rules.without_edited(facts, seen)
        if facts.method == b"HEAD":  # RFC 9110 section 14.2: a range is for GET, but many an origin
            seen = seen.without(b"range", b"if-range")  # answers HEAD with that of the part
        harmless = self._rules.list_ignored_headers(facts)
        if _DATA_PATH in facts.key.partition(b"?")[0]:
            harmless = (*harmless, _DATA_FIELD)
        if has_implicit_vary(facts.key):
            seen = normalize_feed_reader(seen)
        unkeyed = unkeyed_names(seen.names(), harmless)
        is_somebody = not self._rules.ignored_cookies.covers_all(seen)
        return CacheRequest(facts.method, facts.key, seen, has_body, unkeyed, is_somebody)

    def request(
        self,
        facts: RequestEvent,
        method: bytes,
        fields: Headers,
        body: AsyncIterator[bytes] | None = None,
        *,
        is_cached: bool = True,
    ) -> UpstreamRequest:
        """A request for the origin, with `fields` of the plan, which `ask` has made.

        Host is the client's; neuro.upstream.origin_set puts that of the chosen origin in its place.
        What the client asked for travels in X-Forwarded-Host. Accept-Encoding is sent as the
        variant key sees it, so equal keys mean equal requests.
        """
        client = facts.client_address
        if client == ANONYMOUS_ADDRESS and self._is_behind_proxies:
            # The origin may know clients by a field of theirs: without it, it sees this machine.
            fields = fields.extend(line for line in _ANONYMOUS_HEADERS if line[0] not in fields)
        if is_cached and not has_implicit_vary(facts.key) and self._rules.shares_apps:
            # Many an application only looks whether it is there, and gives a part of the page.
            fields = fields.without(b"x-requested-with")
        final = self._rules.origin_fields(facts, fields)
        if _ACCEPT_ENCODING in final:
            (normalised,) = selecting_values((_ACCEPT_ENCODING,), final)
            final = final.replace(b"Accept-Encoding", normalised or b"identity")
        final = final.replace(*capability_line(final))
        if body is not None:
            if facts.content_length is None:
                final = final.append(b"Transfer-Encoding", b"chunked")
            else:
                final = final.append(b"Content-Length", b"%d" % facts.content_length)
            if method not in METHODS_WITH_CONTENT:  # else the body may be its next request
                final = final.append(b"Connection", b"close")
            if facts.expects_continue:
                final = final.append(b"Expect", b"100-continue")
        elif method in METHODS_WITH_CONTENT:  # they tell a length also where there is no content
            final = final.append(b"Content-Length", b"0")
        if facts.is_upgrade:
            final = final.extend(UPGRADE)
        return UpstreamRequest(
            method=method,
            target=self._rules.origin_target(facts, is_cached=is_cached),
            fields=list(final),
            body=body,
            expects_continue=body is not None and facts.expects_continue,
            balance_key=facts.key,
            has_passed_nodes=fields.get(_CDN_LOOP) != self.cdn_id,
            client=client,
            logs_in=_logs_in(final),
            is_upgrade=facts.is_upgrade,
            in_flight=self.concurrency.find(facts.request),
            fetch=facts.fetch,
            claim=Admission(self.line, facts),
        )

    def response_fields(self, facts: RequestEvent, response: BodySource, now_s: int) -> Headers:
        """The end-to-end fields of a response with Via and a Date; Content-Length still among them.

        What names the origin names the client's side instead; the scheme and host that it asked
        for are in the key, so that this is right for stored responses too.
        Source: RFC 9110 sections 6.6.1 (a recipient adds a missing Date) and 7.6.3.
        """
        head = response.head
        fields = client_response_fields(head.fields, self.cdn_id, head.minor_version)
        fields = translate_tag_header(fields, self._rules.config.purge)
        if facts.authority:
            client_side = facts.scheme + b"://" + facts.authority
            route = self._rules.find_route(facts)
            own_name = self._rules.config.origin_sets[route].origin_host
            fields = name_client_side(fields, response.origin, own_name, client_side)
            if route and (base_path := self._rules.decide(facts).base_path):
                fields = remove_base_path(fields, base_path, client_side)
        if b"date" not in fields:
            fields = fields.append(b"Date", format_date(now_s))
        return fields


def _logs_in(fields: Headers) -> bool:
    credentials = fields.get(b"authorization")
    return credentials is not None and credentials.lower().startswith(_OF_CONNECTIONS)
