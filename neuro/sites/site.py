"""The control plane's state for one site. The engine serves its requests."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from neuro.engine.cache import CacheRequest
from neuro.engine.http.proxying.forwarding_headers import Hop

if TYPE_CHECKING:
    from neuro.engine.cache import SharedCachePolicy
    from neuro.engine.http.headers import Headers
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.sites.cache_decision_log import DecisionLog
    from neuro.sites.site_origins import SiteOrigins
    from neuro.sites.site_rules import SiteRules


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False, kw_only=True)
class Site:
    """A site's compiled rules, cache policy and origins."""

    rules: SiteRules
    policy: SharedCachePolicy
    origins: SiteOrigins
    decisions: DecisionLog
    has_staleness_budget: bool
    cdn_id: bytes
    """This node's name in Via and CDN-Loop."""
    trusts_forwarded_host: bool

    def to_cache_request(
        self, info: AnyRequest, headers: Headers, *, has_body: bool = False
    ) -> CacheRequest:
        """Return a client's request with the headers by which the origin can select a response."""
        hop = Hop(
            cdn_id=self.cdn_id,
            client_address=info.client_address.encode("ascii"),
            scheme=info.scheme,
            authority=info.authority,
            minor_version=info.minor_version,
            is_relayed=info.is_relayed,
            trusts_forwarded_host=self.trusts_forwarded_host,
            is_uncached=has_body,
        )
        decision = self.rules.decide(info)
        prepared = decision.call("prepare_request", info.method, info.key, headers, hop)
        request = CacheRequest.from_native(prepared, has_body=has_body)
        may_be_image = self.rules.config.images.path and not decision.bypasses_cache
        if may_be_image and (accept := self.rules.table.find_image_accept(info, headers)):
            # As an unkeyed header, Accept keeps different variants from being collapsed.
            unkeyed = request.unkeyed | {b"accept"}
            selecting = request.fields.replace(b"Accept", accept)
            return replace(request, fields=selecting, unkeyed=unkeyed, is_image=True)
        return request
