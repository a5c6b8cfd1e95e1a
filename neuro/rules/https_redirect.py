"""What clients in clear are told of https, and browsers are to remember of it.

Owns the redirect and the field Strict-Transport-Security. Never: certificates (neuro.tls).

Source: RFC 9110 section 15.4.9 (308 keeps method and body); RFC 6797 sections 7.1, 7.2.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from neuro.cache.key import QueryRules
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.http.headers import Headers

_HSTS: Final = b"Strict-Transport-Security"


class HttpsRules(NamedTuple):
    """The same for every site of a node."""

    redirects: bool = False
    hsts_s: int = 0

    def find_location(self, facts: AnyRequest) -> bytes | None:
        """Where a request in clear has to go. The port stays: the edge's speak both."""
        if not self.redirects or facts.scheme != b"http":
            return None
        return b"https://" + facts.authority + facts.target

    def add_hsts(self, facts: AnyRequest, fields: Headers, key: QueryRules) -> Headers:
        """A response with the promise, unless the origin has made its own. Browsers pass over one
        that comes in clear, which happens where both schemes share what is stored."""
        is_secure = facts.scheme == b"https" or not key.counts_scheme
        if not self.hsts_s or not is_secure or _HSTS.lower() in fields:
            return fields
        return fields.append(_HSTS, b"max-age=%d" % self.hsts_s)


NO_HTTPS_RULES: Final = HttpsRules()
