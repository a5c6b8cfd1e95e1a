"""Looks up, describes and removes the cached copies of a page, in all of its `Vary` variants."""

from __future__ import annotations

import contextlib
import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.edge.parsing.page_regions import PAGE_BYTES_MAX
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.change_rates import DATA, PAGE, classify, read_content_type
from neuro.engine.cache.http_messages import NO_DIRECT_HIT, SOFT_PURGED, VARIANTS
from neuro.engine.cache.key import primary_of, variant_key, with_implicit_vary
from neuro.engine.checked_pages import hash_variant
from neuro.engine.storage.async_slab_io import is_resident

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from neuro.native import Object, Slab

_TEXT_TYPES: Final = (b"json", b"xml", b"text/")
_VOLATILE_HEADERS: Final = re.compile(
    rb"date|age|expires|etag|last-modified|content-(length|encoding|md5)|(content-|repr-)?digest"
    rb"|set-cookie|via|server-timing|cache-status|x-cache(-hits|-status)?|x-served-by|x-varnish"
    rb"|x-runtime|x-timer|x-response-time|cf-ray|traceparent|.*(request|trace|correlation)-?id"
)
"""The names of the headers that describe one transfer of a page, and not the page."""


class Copy(NamedTuple):
    """The metadata of a cached page, feed or other text document that has a TTL and has not been
    purged.
    """

    key: bytes
    """The cache key of the page's URL, without the part that selects a `Vary` variant."""
    variant: int
    """A checksum (`hash_variant`) that identifies which `Vary` variant of the page this cached copy
    is.
    """
    born_s: int
    ttl_s: int
    kind: int
    meta: EntryMeta
    validators: int
    """A checksum of the cached response's `ETag` and `Last-Modified` headers."""
    is_validated_by_date: bool


def read_copy(slab: Slab, handle: int) -> Copy | None:
    """Return the metadata of the cached response that `handle` refers to. Returns None if it has
    left the cache, is purged, has no TTL, or is not a text document with status 200.
    """
    if not handle or (pinned := slab.pin(handle)) is None:
        return None
    try:
        return _describe(pinned)
    finally:
        pinned.release()


def find_copy(slab: Slab, key: bytes) -> Copy | None:
    """Return the metadata of the response that is cached under a key, which may be that of a `Vary`
    variant. Returns None unless it is an unpurged text document with status 200 and a TTL.
    """
    with _acquire(slab, key) as pinned:
        return None if pinned is None else _describe(pinned)


def has_copy(slab: Slab, primary: bytes) -> bool:
    """Whether the cache has an unpurged page or other text document for this URL, in any `Vary`
    variant.
    """
    return any(find_copy(slab, key) for key in [primary, *_list_variants(slab, primary)])


def read_digest(slab: Slab, handle: int) -> int:
    """Return a checksum of a cached response's body and lasting headers. Returns 0 if the response
    is gone or incomplete, is too large, or would have to be read from the disk.
    """
    if (pinned := slab.pin(handle)) is None:
        return 0
    try:
        return _compute_digest(pinned)
    finally:
        pinned.release()


def read_lasting_headers(slab: Slab, handle: int) -> dict[bytes, bytes]:
    """Return a cached response's headers by lowercase name, except those that are known to differ
    without a change of the page, such as `Date`. The result is empty if the response is gone.
    """
    if (pinned := slab.pin(handle)) is None:
        return {}
    try:
        return _parse_lasting_headers(pinned.headers)
    finally:
        pinned.release()


def is_document(content_type: bytes) -> bool:
    """Whether a content type is that of an HTML page, a feed or another text document, and not of a
    stylesheet, a script or media.
    """
    kind = classify(content_type)
    return kind == PAGE or (kind == DATA and any(part in content_type for part in _TEXT_TYPES))


def hash_tags(tags: Iterable[bytes]) -> list[bytes]:
    """Return a 4-byte hash of each cache tag (surrogate key), with which the pages that a purge by
    tag has removed are found. A collision only causes an unnecessary cache lookup.
    """
    return [crc32(tag).to_bytes(4) for tag in tags]


def remove_other_variants(slab: Slab, handle: int) -> None:
    """Remove all other cached variants of the URL of the response that `handle` refers to, and keep
    only that response.
    """
    if not handle or (kept := slab.pin(handle)) is None:
        return
    kept_key = kept.key
    kept.release()
    primary = primary_of(kept_key)
    for key in [with_implicit_vary(primary), *_list_variants(slab, primary)]:
        with _acquire(slab, key) as pinned:
            is_present = pinned is not None
        if is_present and key != kept_key:  # Deleting an absent key would write to the journal.
            slab.delete(key)


def remove_other_copies(slab: Slab, primary: bytes, digest: int) -> None:
    """Remove all cached variants of a URL, except those that have the checksum `digest` and are
    therefore already current. With a `digest` of 0, all are removed.
    """
    for key in [with_implicit_vary(primary), *_list_variants(slab, primary), primary]:
        with _acquire(slab, key) as pinned:
            is_response = pinned is not None and not pinned.flags & VARIANTS
            is_same = pinned is not None and digest and _compute_digest(pinned) == digest
        if is_response and not is_same:
            slab.delete(key)


def _compute_digest(pinned: Object) -> int:
    size_bytes = pinned.body_length
    if size_bytes is None or size_bytes > PAGE_BYTES_MAX or not is_resident(pinned, 0, size_bytes):
        return 0
    headers = sorted(_parse_lasting_headers(pinned.headers).items())
    head = b"".join(b"%b: %b\n" % each for each in headers)
    return crc32(pinned.read(), crc32(head, pinned.status)) or 1


def _parse_lasting_headers(header_lines: bytes) -> dict[bytes, bytes]:
    values: dict[bytes, bytes] = {}
    for line in header_lines.splitlines():
        name, _, value = line.partition(b":")
        name = name.lower()
        if not _VOLATILE_HEADERS.fullmatch(name):
            values[name] = values.get(name, b"") + value
    return values


def _describe(pinned: Object) -> Copy | None:
    if pinned.status != HTTPStatus.OK or pinned.flags & (NO_DIRECT_HIT | SOFT_PURGED | VARIANTS):
        return None
    content_type = read_content_type(pinned.headers)
    if pinned.expires <= pinned.born or not is_document(content_type):
        return None
    try:
        meta = EntryMeta.from_bytes(pinned.meta)
    except EntryMalformed:
        return None
    return Copy(
        key=primary_of(pinned.key),
        variant=hash_variant(pinned.key),
        born_s=pinned.born,
        ttl_s=pinned.expires - pinned.born,
        kind=classify(content_type),
        meta=meta,
        validators=crc32(b"%d %b" % (pinned.last_modified or 0, pinned.etag or b"")),
        is_validated_by_date=bool(pinned.last_modified) and not pinned.etag,
    )


def _list_variants(slab: Slab, primary: bytes) -> list[bytes]:
    with _acquire(slab, primary) as pinned:
        if pinned is None:
            return []
        try:
            meta = EntryMeta.from_bytes(pinned.meta)
        except EntryMalformed:
            return []
    keys = [variant_key(primary, meta.nonce, each) for each in meta.variants]
    return [key for key in keys if key]


@contextlib.contextmanager
def _acquire(slab: Slab, key: bytes) -> Iterator[Object | None]:
    pinned = slab.acquire(key, touch=False)
    try:
        yield pinned
    finally:
        if pinned is not None:
            pinned.release()
