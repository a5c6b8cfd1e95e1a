"""Cache-Status (RFC 9211) for the responses that the control plane generates."""

from __future__ import annotations

from typing import Final, NamedTuple

from neuro.http.structured_fields import is_structured_token, serialize_string

CACHE_NAME: Final = b"NeuroCache"


class CacheStatus(NamedTuple):
    """This cache's member of the header, for a response that is neither a hit nor forwarded."""

    detail: bytes | None = None

    def to_bytes(self) -> bytes:
        """Serialize the member, for example as `NeuroCache; detail=purged`."""
        if (detail := self.detail) is None:
            return CACHE_NAME
        if not is_structured_token(detail):
            detail = serialize_string(detail.decode("latin-1"))
        return CACHE_NAME + b"; detail=" + detail
