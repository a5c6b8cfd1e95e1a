"""Objects that are stored: how they are found, where they lie, how they are purged."""

from __future__ import annotations

from typing import Annotated, TypedDict


class ObjectSummary(TypedDict):
    """One that a search found."""

    url: str
    status: int
    bytes: Annotated[int, "of a file in slices: those that are here"]
    age_s: int
    ttl_s: Annotated[int | None, "0 or less: it is stale; null: it never will be"]
    is_variant: bool


class AgeGrid(TypedDict):
    """Bytes by size and age of objects; each last row and column is for the rest."""

    sizes: Annotated[list[int], "upper ends of the rows, bytes"]
    ages_s: Annotated[list[int], "upper ends of the columns"]
    bytes: list[list[int]]


class ObjectList(TypedDict):
    """Objects whose URL contains a text."""

    schema_version: int
    scanned: int
    is_complete: Annotated[bool, "false: there were too many to look at all"]
    objects: int
    bytes: int
    grid: AgeGrid
    rows: Annotated[list[ObjectSummary], "the 100 largest"]


class PageClass(TypedDict):
    """How pages of a size class are divided."""

    slot_bytes: int
    slots: int


class SlabPages(TypedDict):
    """The slab's map, some pages of it."""

    schema_version: int
    page_bytes: int
    size_classes: list[PageClass]
    first: int
    next: Annotated[int | None, "where to go on; null at the end"]
    pages: Annotated[
        list[tuple[int | None, int, int]],
        "index of its size class (null: free, or page 0, the superblock), slots taken, and 1 while "
        "the page is on its way to another class",
    ]


class PurgeRequest(TypedDict, total=False):
    """What to purge: at least one thing, at most 1,000."""

    urls: Annotated[list[str], "URLs, each with all its variants"]
    prefixes: Annotated[list[str], "URLs that what is meant begins with, byte for byte"]
    hosts: Annotated[list[str], "hosts; one without a port is meant on every port"]
    tags: Annotated[list[str], "tags from Surrogate-Key or Cache-Tag, byte for byte"]
    all: Annotated[bool, "everything that came from an origin"]
    soft: Annotated[bool, "stale instead of gone"]
    dry_run: Annotated[bool, "nothing is changed"]


class PurgeNodes(TypedDict):
    """How far the group is, by ids of nodes."""

    applied: list[int]
    pending: list[int]
    down: list[int]


class PurgeReport(TypedDict):
    """A purge that is in force, or what it would do."""

    sequence: Annotated[int | None, "its number in the group; null without one"]
    nodes: PurgeNodes | None
    soft: bool
    dry_run: bool
    objects: Annotated[int | None, "of this node, variants one by one; null: still being counted"]
    bytes: int | None
    sample: list[str]
