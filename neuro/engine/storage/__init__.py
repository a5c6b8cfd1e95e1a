"""Python interface to the slab, the native store that holds cached objects.

`object_store` stores and finds objects by key, `object_head` serializes their headers, and
`async_slab_io` transfers bodies without blocking the event loop. `purge_journal` makes purges
durable, and `restore_status` reports the recovery after a restart. Caching decisions are
made in `neuro.engine.cache`.
"""

from __future__ import annotations

from neuro.engine.storage.object_head import ObjectHead, RenderedHead
from neuro.engine.storage.object_store import ObjectStore, StoredObject
from neuro.engine.storage.purge_journal import PurgeJournal, PurgeRecord
from neuro.engine.storage.restore_status import RestoreStatus

__all__ = [
    "RestoreStatus",
    "ObjectHead",
    "ObjectStore",
    "PurgeJournal",
    "PurgeRecord",
    "RenderedHead",
    "StoredObject",
]
