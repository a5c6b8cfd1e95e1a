"""The Python face of the slab: heads, stored objects, figures.

Owns the form in which a head lies in the slab. Never decides whether to store or to reuse
(that is neuro.cache), and imports no native code before a slab is opened.
"""

from __future__ import annotations

from neuro.storage.head import ObjectHead, RenderedHead
from neuro.storage.objects import ObjectStore, StoredObject
from neuro.storage.purge_journal import PurgeJournal, PurgeRecord
from neuro.storage.restore_status import Attachment

__all__ = [
    "Attachment",
    "ObjectHead",
    "ObjectStore",
    "PurgeJournal",
    "PurgeRecord",
    "RenderedHead",
    "StoredObject",
]
