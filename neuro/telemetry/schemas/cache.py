"""Schemas for searching cached objects and inspecting slab pages."""

from __future__ import annotations

from typing import Annotated, TypedDict


class ObjectSummary(TypedDict):
    """A cached object that matches a search."""

    url: str
    status: int
    bytes: Annotated[int, "Size; for a sliced object, the size of the slices cached on this node"]
    age_s: int
    ttl_s: Annotated[
        int | None, "Remaining TTL: 0 or less if stale, null if the object never expires"
    ]
    is_variant: bool


class AgeGrid(TypedDict):
    """Cached bytes by object size (rows) and age (columns). The last row and column have no upper
    bound."""

    sizes: Annotated[list[int], "Upper bounds of the rows, in bytes"]
    ages_s: Annotated[list[int], "Upper bounds of the columns"]
    bytes: list[list[int]]


class ObjectList(TypedDict):
    """Cached objects whose URL contains a search string."""

    schema_version: int
    scanned: int
    is_complete: Annotated[bool, "False if the search stopped before it had scanned all objects"]
    objects: int
    bytes: int
    grid: AgeGrid
    rows: Annotated[list[ObjectSummary], "The 100 largest matches"]


class PageClass(TypedDict):
    """Layout of the slab pages of one size class."""

    slot_bytes: int
    slots: Annotated[int, "Slots per page"]


class SlabPages(TypedDict):
    """Occupancy of a range of slab pages."""

    schema_version: int
    page_bytes: int
    size_classes: list[PageClass]
    first: int
    next: Annotated[int | None, "Value of `first` for the next request; null at the end"]
    pages: Annotated[
        list[tuple[int | None, int, int]],
        "For each page from `first` on: the index of its size class (null for a free page "
        "and for page 0, the superblock); the slots in use (live, filling or still being "
        "read); and 1 while the page is moving to another size class",
    ]
