"""Figures of the slab as typed values.

Owns the names and the ratios derived from them. Never counts: the native library does.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any


@dataclass(frozen=True, slots=True)
class SizeClassStats:
    """One size class; `bytes_requested` is what its live slots hold of what they could."""

    slot_bytes: int
    page_count: int
    slots_total: int
    slots_live: int
    bytes_requested: int
    evictions: int


@dataclass(frozen=True, slots=True)
class SlabStats:
    """One reading of the slab's counters; not one instant."""

    arena_bytes: int
    pages_total: int
    pages_free: int
    objects_live: int
    objects_filling: int
    objects_retired: int
    body_bytes_live: int
    lookups: int
    lookup_hits: int
    fills: int
    fills_aborted: int
    evictions: int
    evicted_bytes: int
    deletes: int
    allocation_failures: int
    pages_moved: int
    expirations: int
    objects_corrupt: int
    objects_verified: int
    bytes_withheld: int
    bytes_scrubbed: int
    checkpoints: int
    objects_relocated: int
    relocated_bytes: int
    sync_failures: int
    objects_restored: int
    objects_torn: int
    index_slots: int
    index_used: int
    memory_bytes_max: int
    memory_bytes: int
    head_bytes: int
    disk_reads: int
    disk_read_bytes: int
    disk_read_us: int
    disk_written_bytes: int
    disk_errors: int
    reclaimed_bytes: int
    size_classes: tuple[SizeClassStats, ...]

    @classmethod
    def from_mapping(cls, figures: Mapping[str, Any]) -> SlabStats:
        """Reads what `Slab.stats()` gives."""
        rows = tuple(SizeClassStats(**row) for row in figures["size_classes"])
        values = {
            field.name: figures[field.name] for field in fields(cls) if field.name != "size_classes"
        }
        return cls(size_classes=rows, **values)
