"""Constant-time verification of the bearer tokens that authorize writes, purges and admin requests.

Source: RFC 6750 section 2.1.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Tokens:
    """The bearer tokens that a node accepts.

    `own` is the token that the node generated and stored in `own_file`. `given` are the admin
    tokens that the operator configured.
    """

    own: str | None = None
    own_file: str = ""
    given: tuple[str, ...] = ()
    for_purges: tuple[str, ...] = ()
    """Tokens that authorize only purges."""

    def authorizes(self, authorization: bytes | None, *, is_operator: bool = False) -> bool:
        """Whether the value of an `Authorization` header is an accepted bearer token.

        With `is_operator`, admin rights are required, so tokens that authorize only purges are
        rejected.
        """
        scheme, _, text = (authorization or b"").partition(b" ")
        others = () if is_operator else self.for_purges
        known = [token for token in (self.own, *self.given, *others) if token is not None]
        # Compare against every token, so that timing reveals nothing.
        matches = [hmac.compare_digest(text.strip(b" "), token.encode("utf-8")) for token in known]
        return scheme.lower() == b"bearer" and any(matches)

    @property
    def rejection_status(self) -> int:
        """The HTTP status for a failed authorization: 401, or 403 if no token is configured."""
        return 401 if self.given or self.for_purges else 403
