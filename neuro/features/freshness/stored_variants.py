"""The stored variants of a page, which one background check has to keep current."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.key import primary_of, variant_key, with_implicit_vary

if TYPE_CHECKING:
    from neuro.native import Slab


def remove_other_variants(slab: Slab, key: bytes) -> None:
    """Remove all responses for the URL of a primary or variant key, except the one at that key."""
    primary = primary_of(key)
    others = [with_implicit_vary(primary), *_list_variants(slab, primary)]
    for other in others:
        if other == key:
            continue
        # Deleting an absent key would still write to the journal.
        if (pinned := slab.acquire(other, touch=False)) is not None:
            pinned.release()
            slab.delete(other)


def _list_variants(slab: Slab, primary: bytes) -> list[bytes]:
    if (pinned := slab.acquire(primary, touch=False)) is None:
        return []
    try:
        meta = EntryMeta.from_bytes(pinned.meta)
    except EntryMalformed:
        return []
    finally:
        pinned.release()
    keys = [variant_key(primary, meta.nonce, each) for each in meta.variants]
    return [key for key in keys if key]
