"""Builds origin requests from client requests, and end-to-end headers from origin responses.

The header rules are in zig/src/rules/origin. This module wraps them, and adds request framing and
what `neuro.upstream` needs to send a request.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, cast

from neuro.cache import CacheRequest
from neuro.http.proxying.forwarding_headers import (
    Hop,
)
from neuro.overload.admission import Admission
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
_CONNECTION_AUTH_SCHEMES: Final = (b"ntlm", b"negotiate")
"""Schemes whose login holds for the connection, not for the request (RFC 4559 section 6)."""


class Forwarder:
    """The builder of one site's origin requests on this node."""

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
        """Return a client's request with the headers by which the origin can select a response."""
        hop = Hop(
            cdn_id=self.cdn_id,
            client_address=facts.client_address.encode("ascii"),
            scheme=facts.scheme,
            authority=facts.authority,
            minor_version=facts.minor_version,
            is_relayed=facts.is_relayed,
            trusts_forwarded_host=self._trusts_forwarded_host,
        )
        decision = self._rules.decide(facts)
        prepared = decision.call("prepare_request", facts.method, facts.key, fields, hop)
        request = CacheRequest.from_native(prepared, has_body=has_body)
        if accept := self._find_image_accept(facts, fields):
            # As an unkeyed header, Accept keeps different variants from being collapsed.
            unkeyed = request.unkeyed | {b"accept"}
            fields = request.fields.replace(b"Accept", accept)
            return replace(request, fields=fields, unkeyed=unkeyed, is_image=True)
        return request

    def _find_image_accept(self, facts: AnyRequest, fields: Headers) -> bytes:
        rules = self._rules
        if not rules.config.images.path or rules.decide(facts).bypasses_cache:
            return b""
        return rules.table.find_image_accept(facts, fields)

    def request(
        self,
        facts: RequestEvent,
        method: bytes,
        fields: Headers,
        body: AsyncIterator[bytes] | None = None,
        *,
        is_cached: bool = True,
    ) -> UpstreamRequest:
        """Build the origin request from the headers that the cache has planned.

        Host is still the client's; `neuro.upstream.origin_set` may replace it.
        """
        if self._find_image_accept(facts, fields):
            fields = fields.replace(b"Accept", b"*/*")
        client = facts.client_address
        options = (facts.key, client.encode("ascii"), is_cached, self._is_behind_proxies)
        final: Headers = self._rules.decide(facts).call("origin_headers", fields, options)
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
        """Return a response's end-to-end headers, with Via, Date and the site's own URLs."""
        head, rules = response.head, self._rules
        host = rules.config.origin_sets[rules.find_route(facts)].origin_host
        origin = (response.origin.encode(), None if host is None else host.encode())
        source = (self.cdn_id, head.minor_version, *origin, facts.scheme, facts.authority, now_s)
        return cast("Headers", rules.decide(facts).call("receive_response", head.fields, source))


def _logs_in(fields: Headers) -> bool:
    credentials = fields.get(b"authorization")
    return credentials is not None and credentials.lower().startswith(_CONNECTION_AUTH_SCHEMES)
