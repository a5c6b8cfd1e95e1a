"""Types of neuro._core.slab: the slab, the one extension that links the native library."""

from array import array
from collections.abc import Iterable, Mapping
from typing import Final, final

ABI_VERSION: Final[int]
PAGE_BYTES: Final[int]
KEY_BYTES_MAX: Final[int]
TIME_NEVER: Final[int]
NEEDS_PYTHON: Final[int]
AUTHORIZED_OK: Final[int]
BODILESS: Final[int]
PREFETCHED: Final[int]
VARIANTS: Final[int]
TAGGED: Final[int]
SOFT_PURGED: Final[int]
ANY_COOKIE: Final[int]
POLICIES: Final[tuple[str, ...]]

def crc32c(data: bytes | bytearray | memoryview, value: int = 0) -> int:
    """The CRC-32C of `data`, going on from `value`, the CRC-32C of what came before it."""

@final
class Slab:
    """One arena. `close()` is idempotent and raises SlabBusy while objects are held.

    With `may_wait=False` a call raises BlockingIOError where it would wait for the disk or for readers.
    """

    def __init__(
        self,
        arena_bytes: int,
        *,
        path: str | None = None,
        object_bytes_max: int = 0,
        hash_key: tuple[int, int] = (0, 0),
        reader_count_max: int = 0,
        fail_allocation: int = 0,
        scrub_bytes_per_s: int = 0,
        memory_bytes: int = 0,
    ) -> None: ...
    def acquire(self, key: bytes, touch: bool = True) -> Object | None: ...
    def pin(self, handle: int) -> Object | None:
        """The object of a handle, LIVE or FILLING, that may be gone by now: None."""

    def begin_fill(
        self,
        key: bytes,
        *,
        status: int,
        fields: bytes,
        fields_304: bytes,
        meta: bytes,
        body_length: int | None,
        etag_offset: int = 0,
        etag_length: int = 0,
        last_modified: int = 0,
        born: int,
        expires: int,
        stale_while_revalidate_s: int = 0,
        stale_if_error_s: int = 0,
        flags: int = 0,
        may_wait: bool = True,
    ) -> Fill: ...
    def delete(self, key: bytes) -> bool: ...
    def flush(self) -> None:
        """Blocks until every removal so far is durable; other threads run meanwhile.

        Raises:
            OSError: the disk refused; nothing may be acknowledged.
        """
    def attachment(self) -> dict[str, object]: ...
    def scan(self, cursor: int) -> tuple[Object | None, int]: ...
    def hash(self, key: bytes) -> tuple[int, int]: ...
    def sync(self) -> None:
        """Blocks until the whole arena is on the disk; other threads run meanwhile.

        Raises:
            OSError: the disk refused.
        """
    def generation(self) -> int:
        """Of the newest fill: a purge of what is there now reaches up to it."""
    def set_policy(self, settings: Mapping[str, int | str]) -> None:
        """Another eviction policy, or other knobs; what is stored stays."""
    def policy(self) -> dict[str, int | str]:
        """The settings in force."""
    def tick(self, wall_s: int) -> None:
        """Tells the wall clock, by which expired objects are found; an engine does it by itself."""
    def reclaim(self) -> int: ...
    def stats(self) -> dict[str, object]: ...
    def pages(self, first: int, count: int) -> list[tuple[int | None, int, bool]]: ...
    def close(self) -> None: ...
    @property
    def closed(self) -> bool: ...
    @property
    def object_bytes_max(self) -> int: ...

@final
class Object:
    """A pinned object; `release()` (idempotent, also at garbage collection) drops the pin."""

    @property
    def handle(self) -> int: ...
    @property
    def key(self) -> bytes: ...
    @property
    def fields(self) -> bytes: ...
    @property
    def fields_304(self) -> bytes: ...
    @property
    def meta(self) -> bytes: ...
    @property
    def etag(self) -> bytes: ...
    @property
    def status(self) -> int: ...
    @property
    def body_length(self) -> int | None: ...
    @property
    def filled(self) -> int: ...
    @property
    def state(self) -> str: ...
    @property
    def flags(self) -> int: ...
    @property
    def born(self) -> int: ...
    @property
    def expires(self) -> int: ...
    @property
    def last_modified(self) -> int: ...
    @property
    def stale_while_revalidate_s(self) -> int: ...
    @property
    def stale_if_error_s(self) -> int: ...
    def chunk(self, offset: int) -> memoryview:
        """Zero-copy, read-only; empty at the end. The object stays pinned while the view lives."""
    def load(self, offset: int, length: int, *, may_wait: bool = True) -> None:
        """Afterwards these bytes of the body are in memory, and it is not in doubt.

        Raises:
            ObjectCorrupt: it is not what was written, or the disk cannot read it.
        """
    def read(self) -> bytes: ...
    def refresh(
        self, born: int, expires: int, stale_while_revalidate_s: int, stale_if_error_s: int
    ) -> None: ...
    def set_prefetched(self) -> None:
        """Its next hit counts as the first of an object that was fetched ahead."""
    def confirm(self) -> None:
        """After the next flush no older object of this key comes back."""
    def release(self) -> None: ...

@final
class View:
    """What the memoryviews of `Object.chunk` stand on; holds a pin while they live."""

@final
class Fill:
    """An object being written. Ends by publish, complete_unindexed or abort (also at garbage collection)."""

    @property
    def handle(self) -> int: ...
    @property
    def filled(self) -> int: ...
    @property
    def reader_count(self) -> int:
        """Who holds it beside its writer: clients that follow it, and whoever pinned it."""
    def write(self, data: bytes | bytearray | memoryview, *, may_wait: bool = True) -> None:
        """Where it fails, `filled` says how far it came."""
    def compact(self, *, may_wait: bool = True) -> None:
        """A body of unknown length has ended: it is copied to slots that fit, at `publish` otherwise."""
    def publish(self) -> Object: ...
    def complete_unindexed(self) -> Object: ...
    def abort(self) -> None: ...

CHANGE_STORED: int
CHANGE_REMOVED: int
CHANGE_REFRESHED: int

def watch_changes(slab: Slab, count: int) -> None:
    """Changes from now on are kept until they are polled, up to `count`; 0: no more.

    Raises:
        InvalidArgument: more than 2**20.
        MemoryError: there is none.
    """

def poll_changes(slab: Slab) -> tuple[list[tuple[int, bytes, int]], int]:
    """The oldest ones, up to 1,024: kind, key as `neuro.cluster.metadata.directory_api.hash_key` has it, handle.

    And how many found no room since the last call.
    """

def purge_enforce(
    slab: Slab, text: bytes, rules: bytes, counts: tuple[int, int, int], wall_s: int
) -> None:
    """These rules (see nc_purge_rules) are in force from now on, and no others."""

def purge_sweep(
    slab: Slab,
    text: bytes,
    rules: bytes,
    counts: tuple[int, int, int],
    wall_s: int,
    is_dry_run: bool,
    sample_count: int,
) -> tuple[int, int, int, list[bytes]]:
    """Objects struck, bytes of their bodies, objects seen, and primary keys of some that were struck.

    Other threads run meanwhile.
    """

def policy_defaults(policy: str) -> dict[str, int | str]:
    """Settings of one of POLICIES: its name as `policy`, and the fields of nc_policy."""

@final
class Simulator:
    """Simulated caches that get the same requests; `lanes`: pairs of settings and capacity in bytes."""

    def __init__(
        self, lanes: Iterable[tuple[Mapping[str, int | str], int]], *, object_count: int
    ) -> None: ...
    def change(self, lane: int, settings: Mapping[str, int | str]) -> None:
        """Other settings for one lane from here on."""
    def holds(self, lane: int, hash: int, now: int) -> bool:  # noqa: A002
        """Whether a request at that second would be a hit; changes nothing."""
    def run(
        self,
        hashes: array[int] | memoryview,
        sizes: array[int] | memoryview,
        *,
        times: array[int] | memoryview | None = None,
        ttls: array[int] | memoryview | None = None,
        window: int = 0,
    ) -> list[list[dict[str, int]]]:
        """Figures of each lane since it was created, after each window of requests; all are uint64."""
