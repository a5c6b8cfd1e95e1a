"""Cache-Status (RFC 9211) for the responses that the control plane generates."""

from __future__ import annotations

from typing import Final, NamedTuple

CACHE_NAME: Final = b"NeuroCache"


class CacheStatus(NamedTuple):
    """This cache's member of the header, for a response that is neither a hit nor forwarded."""

    detail: bytes | None = None
    """A token (RFC 9651 section 3.3.4)."""

    def to_bytes(self) -> bytes:
        """Serialize the member, for example as `NeuroCache; detail=purged`."""
        return CACHE_NAME if self.detail is None else CACHE_NAME + b"; detail=" + self.detail
