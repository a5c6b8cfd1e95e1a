"""Type stubs for the slab binding. zig/include/neurocache.h documents the underlying calls."""

from collections.abc import Container, Iterator
from typing import Final, Literal, TypedDict, final

from neuro.abi.encoding import Encoded
from neuro.abi.records import SiteDescription
from neuro.telemetry.schemas.counters import RecoveryStats, SlabStats

INTERFACE_DIGEST: int
PAGE_BYTES: Final[int]
KEY_BYTES_MAX: Final[int]
TIME_NEVER: Final[int]
NO_DIRECT_HIT: Final[int]
AUTHORIZED_OK: Final[int]
BODILESS: Final[int]
PREFETCHED: Final[int]
VARIANTS: Final[int]
TAGGED: Final[int]
SOFT_PURGED: Final[int]
ANY_COOKIE: Final[int]
CACHE_REQUEST_BYTES: Final[int]
SAMPLE_REQUESTS_MAX: Final[int]

class _EvictionState(TypedDict):
    lease_counts: list[int]
    rejection_count: int
    object_count: int
    marker_count: int
    html_count: int
    used_bytes: int
    has_been_full: bool

class _ObjectUsage(TypedDict):
    access_count: int
    fetch_time_us: int
    lease: float
    is_released: bool

class _SimulatorTotals(TypedDict):
    requests: int
    misses: int
    missed_bytes: int
    fetch_time_us: int
    waited_us: int

def slice_key(manifest_key: bytes, nonce: int, number: int) -> bytes | None:
    """Return the cache key of slice `number`, or None if it would be too long."""

def slice_nonce(key: bytes) -> int | None:
    """Return the manifest's nonce from a slice key, or None for any other key."""

def enable_crash_reports(fd: int) -> None:
    """Write a backtrace to `fd` on a fatal signal, and give this thread a signal stack."""

def crc32c(data: bytes | bytearray | memoryview, value: int = 0) -> int:
    """Return the CRC-32C of `data`, continuing from the checksum `value`."""

@final
class Slab:
    """The native object store, backed by one memory-mapped arena.

    `close` is idempotent, and raises SlabBusy while objects are pinned. With `may_wait=False`, a
    call raises BlockingIOError instead of waiting for the disk or for readers.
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
        skip_residency_audit: bool = False,
    ) -> None: ...
    def acquire(self, key: bytes, touch: bool = True) -> Object | None: ...
    def pin(self, handle: int) -> Object | None:
        """Look up a stored or still filling object by handle, and protect it from eviction.

        Returns None if the object no longer exists.
        """

    def begin_fill(
        self,
        key: bytes,
        *,
        status: int,
        headers: bytes,
        headers_304: bytes,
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
        fetch_time_us: int = 0,
        kind: int = 0,
        may_wait: bool = True,
    ) -> Fill: ...
    def delete(self, key: bytes) -> bool: ...
    def flush(self) -> None:
        """Block until all removals so far are durable. Releases the GIL.

        Raises:
            OSError: The write failed, so the removals must not be acknowledged.
        """
    def recovery(self) -> RecoveryStats: ...
    def scan(self, cursor: int) -> tuple[Object | None, int]: ...
    def hash(self, key: bytes) -> tuple[int, int]: ...
    def detach(self, bytes_max: int) -> dict[str, int]: ...
    def sync(self) -> None:
        """Block until the whole arena is on disk. Releases the GIL.

        Raises:
            OSError: The write failed.
        """
    def generation(self) -> int:
        """Return the generation of the newest object, a counter that grows with each fill.

        A purge records this value, so that it does not affect objects stored afterward.
        """
    def set_purge_deadline(self, deadline_s: float, interval_s: float) -> None:
        """Set the time of `CLOCK_BOOTTIME` after which this node may be missing purges.

        From then on, each object must be revalidated once per `interval_s`, until a deadline in the
        future is set.
        """
    def clear_purge_deadline(self) -> None: ...
    @property
    def is_revalidating(self) -> bool:
        """Whether the purge deadline has passed."""
    def set_policy(self, goal: str, weights: bytes | None) -> None:
        """Change the eviction policy, keeping all objects. Without weights, the formula decides.

        Raises:
            InvalidArgument: The goal or the weights are invalid. Nothing has changed.
        """
    def admit(
        self, key: bytes, size_bytes: int, *, fetch_time_us: int, lifetime_s: int, kind: int = 0
    ) -> Literal["cold", "rejected", "ordinary", "popular"]:
        """Count a miss, and return the policy's rating. The first two are not admitted."""
    def eviction(self) -> _EvictionState: ...
    def start_sample(self, shift: int) -> int:
        """Record the requests for one key in 2^shift, and return the cursor of the next one."""
    def read_sample(self, cursor: int, count_max: int) -> tuple[bytearray, int]:
        """Return recorded requests as an array of `nc_cache_request`, and the next cursor."""
    def tick(self, wall_s: int) -> None:
        """Set the wall clock used to find expired objects. A running engine does this itself."""
    def reclaim(self) -> int: ...
    def stats(self) -> SlabStats: ...
    def pages(self, first: int, count: int) -> list[tuple[int | None, int, bool]]: ...
    def close(self) -> None: ...
    @property
    def closed(self) -> bool: ...
    @property
    def object_bytes_max(self) -> int: ...

@final
class Object:
    """A pinned stored object. `release` (idempotent) or garbage collection unpins it."""

    def usage(self) -> _ObjectUsage: ...
    @property
    def handle(self) -> int: ...
    @property
    def key(self) -> bytes: ...
    @property
    def headers(self) -> bytes: ...
    @property
    def headers_304(self) -> bytes: ...
    @property
    def meta(self) -> bytes: ...
    @property
    def etag(self) -> bytes: ...
    @property
    def status(self) -> int: ...
    @property
    def body_length(self) -> int | None: ...
    @property
    def body_crc32c(self) -> int:
        """The checksum of the body, or 0 unless the object is live."""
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
        """Return a read-only, zero-copy view of the body at `offset`; empty at the end.

        The object stays pinned while the view exists.
        """
    def load(self, offset: int, length: int, *, may_wait: bool = True) -> None:
        """Bring a range of the body into memory and verify it.

        Raises:
            ObjectCorrupt: The checksum does not match, or the disk read failed.
        """
    def read(self) -> bytes: ...
    def refresh(
        self, born: int, expires: int, stale_while_revalidate_s: int, stale_if_error_s: int
    ) -> None: ...
    @property
    def needs_revalidation(self) -> bool:
        """Whether the current revalidation round still applies to this object."""
    def set_retained(self, is_retained: bool, /) -> None:
        """Set whether the object competes for space after it expires, or is evicted first."""
    def confirm(self) -> None:
        """Mark this object as the durable replacement of older objects with the same key.

        After the next `Slab.flush`, a crash can no longer bring an older one back.
        """
    def release(self) -> None: ...

@final
class View:
    """Buffer exporter behind `Object.chunk`. It holds a pin while any view of it exists."""

@final
class Fill:
    """An object being written. End it with `publish`, `complete_unindexed` or `abort`.

    Garbage collection aborts an open fill.
    """

    @property
    def handle(self) -> int: ...
    @property
    def filled(self) -> int: ...
    def write(self, data: bytes | bytearray | memoryview, *, may_wait: bool = True) -> None:
        """Append bytes to the body. After an error, `filled` shows how much was written."""
    def compact(self, *, may_wait: bool = True) -> None:
        """Copy a finished body of unknown length into right-sized slots ahead of `publish`."""
    def publish(self) -> Object: ...
    def complete_unindexed(self) -> Object: ...
    def abort(self) -> None: ...

CHANGE_STORED: int
CHANGE_REMOVED: int
CHANGE_REFRESHED: int

def watch_changes(slab: Slab, count: int) -> None:
    """Start recording changes to the slab's key index, for `poll_changes` to read.

    Args:
        count: Number of unread changes to buffer; 0 stops recording.

    Raises:
        InvalidArgument: `count` exceeds 2**20.
        MemoryError: The buffer cannot be allocated.
    """

def poll_changes(slab: Slab) -> tuple[list[tuple[int, bytes, int]], int]:
    """Pop up to 1,024 index changes, oldest first.

    Returns:
        A list of (kind, key digest, handle), and the number of changes dropped since the last call.
        The digest is that of `neuro.cluster.metadata.control_plane_interfaces.hash_key`.
    """

def filter_changes(
    slab: Slab,
    changes: list[tuple[int, bytes, int]],
    known: tuple[Container[bytes], ...],
    large_bytes: int,
) -> Iterator[tuple[int, bytes, int]]:
    """Yield the changes of `known` digests, and the new objects that are large.

    The caller may update `known` while it iterates.
    """

def purge_enforce(
    slab: Slab, text: bytes, rules: bytes, counts: tuple[int, int, int], wall_s: int
) -> None:
    """Replace the active purge rules (format: nc_purge_rules), hiding the objects they match."""

def purge_sweep(
    slab: Slab,
    text: bytes,
    rules: bytes,
    counts: tuple[int, int, int],
    wall_s: int,
    is_dry_run: bool,
    sample_count: int,
    *,
    is_by_key: bool = False,
    sample_bytes: int = ...,
) -> tuple[int, int, int, list[bytes]]:
    """Apply purge rules to all objects, or only count matches in a dry run. Releases the GIL.

    Args:
        is_by_key: Apply only the key rules, through the index instead of a scan.
        sample_bytes: Space for the sample, in which a key takes 2 bytes more than its length.

    Returns:
        Objects matched, their body bytes, objects examined, and a sample of matched primary keys.
    """

def pretrained_eviction_weights() -> bytes:
    """Return the weights of the actor with which every slab and simulator starts."""

def compute_miss_cost[Amount](
    goal: str, misses: Amount, mean_waits: Amount, missed_bytes: Amount
) -> Amount:
    """Return the cost that a goal of eviction assigns to misses. Takes numbers or NumPy arrays.

    Args:
        mean_waits: The fetch time of the misses, divided by the mean fetch time of all requests.
    """

@final
class Simulator:
    """A cache without bodies that runs the slab's eviction policy.

    Requests are an array of `nc_cache_request`. Replaying them releases the GIL.
    """

    def __init__(self, capacity_bytes: int) -> None: ...
    def set_policy(self, goal: str, weights: bytes | None) -> None:
        """See `Slab.set_policy`."""
    def totals(self) -> _SimulatorTotals: ...
    def run(self, requests: bytearray | memoryview, hits: memoryview | None = None) -> None:
        """Replay requests. `hits` receives a byte for each one, which is 1 for a hit."""
    def explore(self, requests: memoryview, seed: int, steps: memoryview) -> int:
        """Replay requests with sampled actions, fill `steps`, and return their number."""

class GeoDatabase:
    def __init__(self, file: bytes) -> None: ...
    def find(self, address: bytes) -> tuple[str, str, int]: ...

class CompiledSite:
    def __init__(self, encoded: Encoded[SiteDescription]) -> None: ...
    @property
    def address(self) -> int: ...

def call_function(name: str, engine: int, arguments: bytes) -> bytes: ...
