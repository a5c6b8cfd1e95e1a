"""Python's view of the cache, without I/O. The engine makes all caching decisions.

`key` builds and parses cache keys, and `purge_rule` describes purges. `http_messages` and
`entry_meta` read stored responses. `reply` applies ranges and preconditions, for `ctl explain` and
the object API.
"""

from neuro.engine.cache.entry_meta import EntryMalformed, EntryMeta
from neuro.engine.cache.http_messages import (
    AUTHORIZED_OK,
    NO_DIRECT_HIT,
    VARIANTS,
    CacheRequest,
    StoredResponse,
)
from neuro.engine.cache.key import object_key, site_key, variant_key
from neuro.engine.cache.outcome import WORDS

__all__ = [
    "AUTHORIZED_OK",
    "NO_DIRECT_HIT",
    "VARIANTS",
    "WORDS",
    "CacheRequest",
    "EntryMalformed",
    "EntryMeta",
    "StoredResponse",
    "object_key",
    "site_key",
    "variant_key",
]
