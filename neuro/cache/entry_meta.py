"""Metadata stored with each cached response, and its msgpack encoding.

The metadata holds what later caching decisions need, but no headers or body. The format is
versioned and size-limited. An object with corrupt metadata or another version is treated as a miss.
"""

from __future__ import annotations

from dataclasses import field
from typing import Any, Final, NamedTuple

import msgpack

from neuro.errors import NeuroCacheError
from neuro.record_decorator import record

META_VERSION: Final = 4
META_BYTES_MAX: Final = 65_536
_ITEMS_MAX: Final = 1024
_SOURCE_AT, _NONCE_AT, _VARIANTS_AT = 3, 8, 11
_PACKER: Final = msgpack.Packer(use_bin_type=True)


class EntryMalformed(NeuroCacheError):
    """The metadata of a cached object cannot be encoded or decoded. Treat the object as a miss."""

    code = "entry_malformed"


class MetaTemplate(NamedTuple):
    """Encoded `EntryMeta`, split into the three parts that are the same for similar responses.

    The engine inserts each response's timestamps and variant data between the parts.
    """

    start: bytes
    middle: bytes
    end: bytes


@record(frozen=True, slots=True)
class EntryMeta:
    """Metadata of a cached response, or of the Vary marker that lists a URL's variants.

    `vary_names` are the sorted, lowercase names of the headers that select a variant, and
    `vary_values` are the request's normalized values. A marker lists the key suffixes of the
    existing variants in `variants`, oldest first. Its `nonce` is part of each variant key, so
    deleting the marker invalidates all variants.
    """

    request_time_s: int = 0
    response_time_s: int = 0
    freshness_source: str = "none"
    is_explicit: bool = False
    may_serve_stale: bool = True
    must_validate: bool = False
    is_marker: bool = False
    nonce: int = 0
    vary_names: tuple[bytes, ...] = ()
    vary_values: tuple[bytes | None, ...] = ()
    variants: tuple[bytes, ...] = field(default=())
    content_hash: bytes = b""
    # The origin's Surrogate-Control, kept here because the stored headers are sent to clients.
    surrogate_control: bytes = b""
    # For a stored 206: the offset of its body in the representation, and the representation's size.
    part_offset: int = 0
    complete_length: int = 0
    # For a slice manifest: the slice size and the slice keys' nonce. The engine reads these two and
    # `complete_length` by position (zig/src/slab/slice_layout.zig).
    slice_bytes: int = 0
    slice_nonce: int = 0
    groups: tuple[bytes, ...] = ()
    # Surrogate keys, which the slab matches against purges; see zig/src/slab/purge.zig.
    tags: tuple[bytes, ...] = ()
    # Hash of the site's rules at storage time. Peers use the object only if their rules match.
    rules_digest: bytes = b""

    def to_bytes(self) -> bytes:
        """Encode the metadata as msgpack.

        Raises:
            EntryMalformed: The result would exceed `META_BYTES_MAX`.
        """
        packed: bytes = _PACKER.pack(self._to_list())
        if len(packed) > META_BYTES_MAX:
            raise EntryMalformed(
                f"object metadata too large: {len(packed)} bytes, the limit is {META_BYTES_MAX}"
            )
        return packed

    def to_template(self) -> MetaTemplate:
        """Encode the metadata as a template for zig/src/fastpath/entry_metadata_writer.zig to
        complete.
        """
        items = [_PACKER.pack(item) for item in self._to_list()]
        end = items[_VARIANTS_AT + self.is_marker :]
        start = _PACKER.pack_array_header(len(items)) + items[0]
        return MetaTemplate(start, b"".join(items[_SOURCE_AT:_NONCE_AT]), b"".join(end))

    def _to_list(self) -> list[Any]:
        return [
            META_VERSION,
            self.request_time_s,
            self.response_time_s,
            self.freshness_source,
            self.is_explicit,
            self.may_serve_stale,
            self.must_validate,
            self.is_marker,
            self.nonce,
            list(self.vary_names),
            list(self.vary_values),
            list(self.variants),
            self.content_hash,
            self.surrogate_control,
            self.part_offset,
            self.complete_length,
            self.slice_bytes,
            self.slice_nonce,
            list(self.groups),
            # Omitted if empty, which is also the format that earlier builds can read.
            *([self.rules_digest] if self.rules_digest else []),
            _pack_tags(self.tags),  # Must be the last bytes of the metadata.
        ]

    @classmethod
    def from_bytes(cls, data: bytes) -> EntryMeta:
        """Decode object metadata from msgpack.

        Raises:
            EntryMalformed: The data is corrupt, too large, or has another version or wrong types.
        """
        if len(data) > META_BYTES_MAX:
            raise EntryMalformed(
                f"object metadata too large: {len(data)} bytes, the limit is {META_BYTES_MAX}"
            )
        try:
            values = msgpack.unpackb(
                data, raw=False, max_array_len=_ITEMS_MAX, max_map_len=0, max_ext_len=0
            )
        except (ValueError, TypeError, msgpack.UnpackException, RecursionError) as error:
            raise EntryMalformed("invalid object metadata: not valid msgpack") from error
        has_rules = isinstance(values, list) and len(values) == len(_TYPES) + 1
        rules_digest = values.pop(-2) if has_rules else b""
        if not isinstance(values, list) or len(values) != len(_TYPES) or values[0] != META_VERSION:
            raise EntryMalformed(f"invalid object metadata: expected format version {META_VERSION}")
        for value, kind in zip((*values, rules_digest), (*_TYPES, bytes), strict=True):
            if type(value) is not kind:
                raise EntryMalformed(
                    f"invalid object metadata: expected {kind.__name__}, got {type(value).__name__}"
                )
        names, selected, variants = _tuples(values[9], values[10], values[11])
        groups, _, _ = _tuples(values[18], [], [])
        return cls(
            request_time_s=values[1],
            response_time_s=values[2],
            freshness_source=values[3],
            is_explicit=values[4],
            may_serve_stale=values[5],
            must_validate=values[6],
            is_marker=values[7],
            nonce=values[8],
            vary_names=names,
            vary_values=selected,
            variants=variants,
            content_hash=values[12],
            surrogate_control=values[13],
            part_offset=values[14],
            complete_length=values[15],
            slice_bytes=values[16],
            slice_nonce=values[17],
            groups=groups,
            tags=_unpack_tags(values[19]),
            rules_digest=rules_digest,
        )


_TYPES: Final = (
    *(int, int, int, str, bool, bool, bool, bool, int),
    *(list, list, list, bytes, bytes, int, int, int, int, list, bytes),
)


def _pack_tags(tags: tuple[bytes, ...]) -> bytes:
    """Encode tags as NUL-terminated strings and their total length in 2 bytes; empty if none."""
    block = b"".join(tag + b"\0" for tag in tags)
    return block + len(block).to_bytes(2, "little") if block else b""


def _unpack_tags(data: bytes) -> tuple[bytes, ...]:
    return tuple(data[:-3].split(b"\0")) if data else ()


def _tuples(
    names: list[Any], values: list[Any], variants: list[Any]
) -> tuple[tuple[bytes, ...], tuple[bytes | None, ...], tuple[bytes, ...]]:
    if not all(isinstance(item, bytes) for item in (*names, *variants)):
        raise EntryMalformed("invalid object metadata: a Vary name or variant is not bytes")
    if not all(item is None or isinstance(item, bytes) for item in values):
        raise EntryMalformed("invalid object metadata: a Vary value is not bytes")
    if len(values) not in (0, len(names)):
        raise EntryMalformed(
            f"invalid object metadata: {len(values)} Vary values for {len(names)} names"
        )
    return tuple(names), tuple(values), tuple(variants)
