"""Metadata stored with each cached response. zig/src/http/caching/metadata.zig encodes it.

The metadata holds what later caching decisions need, but no headers or body. The format is
versioned and size-limited. An object with corrupt metadata or another version is treated as a miss.
"""

from __future__ import annotations

from neuro.abi import calls
from neuro.abi.records import Metadata
from neuro.errors import NeuroCacheError


class EntryMalformed(NeuroCacheError):
    """The metadata of a cached object cannot be encoded or decoded. Treat the object as a miss."""

    code = "entry_malformed"


class EntryMeta(Metadata):
    """Metadata of a cached response, or of the Vary marker that lists a URL's variants."""

    __slots__ = ()

    def to_bytes(self) -> bytes:
        """Encode the metadata as msgpack.

        Raises:
            EntryMalformed: The result would exceed 64 KiB.
        """
        if (encoded := calls.encode_metadata(self)) is None:
            raise EntryMalformed("object metadata too large: the limit is 64 KiB")
        return encoded

    @classmethod
    def from_bytes(cls, data: bytes) -> EntryMeta:
        """Decode object metadata from msgpack.

        Raises:
            EntryMalformed: The data is corrupt, too large, or has another version or wrong types.
        """
        if (members := calls.decode_metadata(data)) is None:
            raise EntryMalformed("invalid object metadata: corrupt, or of another format version")
        return cls._make(members)
