# cython: language_level=3, boundscheck=False, wraparound=False, binding=True
"""Python binding of the slab: stored objects, fills and zero-copy views of their bytes.

This is the only module that links the native library. Keys, headers and metadata are opaque here.
Every view holds its own pin, so its bytes stay valid even if the object is evicted or replaced.
"""

cimport cython
from cpython.buffer cimport (
    PyBUF_CONTIG_RO,
    PyBUF_SIMPLE,
    PyBuffer_FillInfo,
    PyBuffer_Release,
    PyObject_GetBuffer,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcpy, memset

import os

cdef enum:
    CRC_UNLOCKED_BYTES_MIN = 65536  # from this size on, releasing the GIL is worth its cost

cdef extern from "neurocache.h" nogil:
    ctypedef struct nc_engine:
        pass
    nc_status nc_call(const char *, nc_engine *, const uint8_t *, uint64_t, uint8_t *, uint64_t,
                      const uint8_t **, uint64_t *) noexcept
    uint64_t nc_interface_digest() noexcept
    void nc_crash_reports_enable(int32_t) noexcept
    uint32_t nc_crc32c(uint32_t, const uint8_t *, uint64_t) noexcept
    nc_status nc_slab_open(const nc_slab_options *, nc_slab **, int32_t *) noexcept
    nc_status nc_slab_close(nc_slab *) noexcept
    nc_status nc_fill_begin(nc_slab *, const nc_fill_spec *, int32_t, nc_object *) noexcept
    nc_status nc_fill_write(
        nc_slab *, nc_object, const uint8_t *, uint64_t, int32_t, uint64_t *) noexcept
    nc_status nc_fill_compact(nc_slab *, nc_object, int32_t, nc_object *) noexcept
    nc_status nc_fill_publish(nc_slab *, nc_object, nc_object, nc_object *) noexcept
    nc_status nc_fill_complete_unindexed(nc_slab *, nc_object) noexcept
    nc_status nc_fill_abort(nc_slab *, nc_object) noexcept
    nc_status nc_object_acquire(
        nc_slab *, const uint8_t *, uint64_t, int32_t, nc_object *) noexcept
    nc_status nc_object_pin(nc_slab *, nc_object) noexcept
    nc_status nc_object_unpin(nc_slab *, nc_object) noexcept
    nc_status nc_object_describe(nc_slab *, nc_object, nc_object_info *) noexcept
    nc_status nc_object_chunk(
        nc_slab *, nc_object, uint64_t, const uint8_t **, uint64_t *) noexcept
    nc_status nc_object_load(nc_slab *, nc_object, uint64_t, uint64_t, int32_t) noexcept
    nc_status nc_object_refresh(
        nc_slab *, nc_object, uint32_t, uint32_t, uint32_t, uint32_t) noexcept
    nc_status nc_object_delete(nc_slab *, const uint8_t *, uint64_t) noexcept
    nc_status nc_object_set_retained(nc_slab *, nc_object, uint32_t) noexcept
    nc_status nc_object_confirm(nc_slab *, nc_object) noexcept
    nc_status nc_slab_flush(nc_slab *) noexcept
    void nc_slab_read_recovery(nc_slab *, nc_recovery *) noexcept
    nc_status nc_slab_scan(nc_slab *, uint64_t *, nc_object *) noexcept
    nc_status nc_slab_sync(nc_slab *) noexcept
    ctypedef struct nc_detach_report:
        uint64_t objects, bytes, dropped
    nc_status nc_slab_detach(nc_slab *, uint64_t, nc_detach_report *) noexcept
    nc_status nc_slab_watch(nc_slab *, uint32_t) noexcept
    uint32_t nc_slab_poll_changes(nc_slab *, nc_change *, uint32_t, uint64_t *) noexcept
    uint32_t nc_slab_generation(nc_slab *) noexcept
    void nc_purge_set_deadline(nc_slab *, uint64_t, uint64_t) noexcept
    uint32_t nc_purge_is_revalidating(nc_slab *) noexcept
    uint32_t nc_object_needs_revalidation(nc_slab *, nc_object) noexcept
    nc_status nc_purge_enforce(nc_slab *, const nc_purge_rules *) noexcept
    nc_status nc_purge_sweep(
        nc_slab *, const nc_purge_rules *, int32_t, int32_t, nc_purge_report *) noexcept
    nc_status nc_slab_hash(nc_slab *, const uint8_t *, uint64_t, uint64_t *) noexcept
    uint64_t nc_slab_reclaim(nc_slab *) noexcept
    uint64_t nc_slice_key(const uint8_t *, uint64_t, uint64_t, uint64_t, uint8_t *) noexcept
    uint32_t nc_slice_nonce(const uint8_t *, uint64_t, uint64_t *) noexcept
    void nc_slab_read_stats(nc_slab *, nc_slab_stats *) noexcept
    uint32_t nc_slab_read_pages(nc_slab *, uint32_t, uint32_t, nc_page_info *) noexcept
    const uint8_t *nc_policy_pretrained_weights(uint32_t *) noexcept
    uint32_t nc_policy_read_prices(const nc_policy *, nc_miss_prices *) noexcept
    nc_status nc_slab_set_policy(nc_slab *, const nc_policy *) noexcept
    void nc_slab_tick(nc_slab *, uint32_t) noexcept
    uint32_t nc_slab_admit(nc_slab *, const nc_cache_request *) noexcept
    void nc_slab_read_eviction(nc_slab *, nc_eviction_state *) noexcept
    nc_status nc_object_read_usage(nc_slab *, nc_object, nc_object_usage *) noexcept
    uint64_t nc_slab_start_sample(nc_slab *, uint32_t) noexcept
    uint64_t nc_slab_read_sample(nc_slab *, uint64_t *, nc_cache_request *, uint64_t) noexcept
    nc_simulator *nc_simulator_create(uint64_t) noexcept
    void nc_simulator_destroy(nc_simulator *) noexcept
    uint32_t nc_simulator_set_policy(nc_simulator *, const nc_policy *) noexcept
    void nc_simulator_read_totals(const nc_simulator *, nc_simulator_totals *) noexcept
    uint32_t nc_simulator_run(
        nc_simulator *, const nc_cache_request *, uint64_t, uint8_t *) noexcept
    uint32_t nc_simulator_explore(
        nc_simulator *, const nc_cache_request *, uint64_t, uint64_t, nc_simulator_step *,
        uint32_t *) noexcept
    const nc_engine_api *nc_engine_get_api() noexcept


# -- Conversion of native status codes to exceptions, and of enum values to names.

from neuro.errors import (
    EngineFull,
    IncompleteBody,
    InvalidArgument,
    NativeError,
    ObjectCorrupt,
    ObjectTooLarge,
    SlabBusy,
    SlabClosed,
    SlabError,
    SlabFull,
    WrongState,
)


cdef object status_error(nc_status status, str operation):
    if status == NC_NO_SPACE:
        return SlabFull(f"{operation}: all cache space is in use, or a disk write failed")
    if status == NC_TOO_LARGE:
        return ObjectTooLarge(f"{operation}: the object exceeds the limit or its declared length")
    if status == NC_INVALID:
        return InvalidArgument(f"{operation}: an argument is out of range")
    if status == NC_BUSY:
        return SlabBusy(f"{operation}: still pinned or in use")
    if status == NC_WRONG_STATE:
        return WrongState(f"{operation}: not possible in this state", operation=operation)
    if status == NC_INCOMPLETE:
        return IncompleteBody(f"{operation}: the body is shorter than its declared length")
    if status == NC_NOT_FOUND:
        return WrongState(f"{operation}: the object no longer exists", operation=operation)
    if status == NC_CORRUPT:
        return ObjectCorrupt(f"{operation}: the object is corrupt (checksum mismatch)")
    if status == NC_WOULD_WAIT:
        return BlockingIOError(f"{operation}: would block on the disk or on readers")
    if status == NC_FULL:
        return EngineFull(f"{operation}: the queue is full")
    if status == NC_NO_MEMORY:
        return MemoryError(f"{operation}: out of memory")
    return NativeError(f"{operation}: unknown status {status}")


cdef int check_status(nc_status status, str operation) except -1:
    if status != NC_OK:
        raise status_error(status, operation)
    return 0


cdef tuple PREVIOUS = ("none", "clean", "killed", "crashed")
cdef tuple DISCARD_REASONS = ("none", "old_schema", "clock_back")


cdef dict recovery_dict(const nc_recovery *recovery):
    cdef dict result = recovery[0]
    result["previous"] = PREVIOUS[recovery.previous]
    result["discarded"] = DISCARD_REASONS[recovery.discarded]
    result["is_scanning"] = recovery.is_scanning != 0
    return result


INTERFACE_DIGEST = nc_interface_digest()
PAGE_BYTES = NC_PAGE_BYTES
KEY_BYTES_MAX = NC_KEY_BYTES_MAX
TIME_NEVER = NC_TIME_NEVER
NO_DIRECT_HIT = NC_OBJECT_NO_DIRECT_HIT
AUTHORIZED_OK = NC_OBJECT_AUTHORIZED_OK
BODILESS = NC_OBJECT_BODILESS
PREFETCHED = NC_OBJECT_PREFETCHED
VARIANTS = NC_OBJECT_VARIANTS
TAGGED = NC_OBJECT_TAGGED
SOFT_PURGED = NC_OBJECT_SOFT_PURGED
ANY_COOKIE = NC_OBJECT_ANY_COOKIE

cdef tuple STATES = ("free", "filling", "live", "dead")
# Copies of at least this size release the GIL. For smaller ones, that costs more than the copy.
cdef Py_ssize_t NOGIL_COPY_BYTES = 65536
cdef const uint8_t EMPTY = 0


cdef const nc_engine_api *engine_api() noexcept:
    return nc_engine_get_api()


cdef const uint8_t *bytes_of(bytes data) noexcept:
    return <const uint8_t *>PyBytes_AS_STRING(data)


cdef class Slab:
    def __cinit__(self):
        self.pointer = NULL
        self.calls = 0

    def __init__(self, arena_bytes, *, path=None, object_bytes_max=0, hash_key=(0, 0),
                 reader_count_max=0, fail_allocation=0, scrub_bytes_per_s=0, memory_bytes=0,
                 skip_residency_audit=False):
        cdef nc_slab_options options
        cdef int32_t error = 0
        cdef nc_status status
        if self.pointer != NULL:
            raise WrongState("the slab is already open", operation="open")
        memset(&options, 0, sizeof(options))
        name = None if path is None else os.fsencode(path)
        if name is not None:
            options.path = name
        options.arena_bytes = arena_bytes
        options.object_bytes_max = object_bytes_max
        options.hash_key[0] = hash_key[0]
        options.hash_key[1] = hash_key[1]
        options.reader_count_max = reader_count_max
        options.fail_allocation = fail_allocation
        options.scrub_bytes_per_s = scrub_bytes_per_s
        options.memory_bytes = memory_bytes
        options.skip_residency_audit = skip_residency_audit
        with nogil:
            status = nc_slab_open(&options, &self.pointer, &error)
        if status == NC_SYSTEM:
            if error == 11:  # EWOULDBLOCK of flock
                raise SlabBusy(f"cache file `{path}` is in use by another process")
            raise OSError(error, os.strerror(error), path)
        if status == NC_NO_SPACE:
            raise SlabFull("its uploaded objects do not fit into the smaller size")
        check_status(status, "open slab")
        self.object_bytes_max = options.object_bytes_max

    def __dealloc__(self):
        if self.pointer != NULL:
            # If a reader or a pin remains, this fails and leaves the arena mapped for it.
            nc_slab_close(self.pointer)

    cdef nc_slab *open_pointer(self) except NULL:
        if self.pointer == NULL:
            raise SlabClosed("the slab is closed")
        return self.pointer

    def acquire(self, bytes key not None, bint touch=True):
        cdef nc_object handle = 0
        cdef nc_status status = nc_object_acquire(
            self.open_pointer(), bytes_of(key), PyBytes_GET_SIZE(key), touch, &handle)
        if status == NC_NOT_FOUND:
            return None
        check_status(status, "acquire")
        return wrap_object(self, handle)

    def pin(self, nc_object handle):
        cdef nc_status status = nc_object_pin(self.open_pointer(), handle)
        if status == NC_NOT_FOUND:
            return None
        check_status(status, "pin")
        return wrap_object(self, handle)

    def begin_fill(self, bytes key not None, *, int status, bytes headers not None,
                   bytes headers_304 not None, bytes meta not None, body_length,
                   uint32_t etag_offset=0, uint32_t etag_length=0, uint32_t last_modified=0,
                   uint32_t born, uint32_t expires, uint32_t stale_while_revalidate_s=0,
                   uint32_t stale_if_error_s=0, uint32_t flags=0, uint32_t fetch_time_us=0,
                   uint8_t kind=0, bint may_wait=True):
        cdef nc_slab *slab = self.open_pointer()
        cdef nc_fill_spec spec
        cdef nc_object handle = 0
        cdef nc_status result
        memset(&spec, 0, sizeof(spec))
        if status < 100 or status > 599:
            raise InvalidArgument(f"status {status} is not from 100 to 599", argument="status")
        spec.key = bytes_of(key)
        spec.headers = bytes_of(headers)
        spec.headers_304 = bytes_of(headers_304)
        spec.meta = bytes_of(meta)
        spec.body_length = NC_LENGTH_UNKNOWN if body_length is None else body_length
        spec.key_length = PyBytes_GET_SIZE(key)
        spec.headers_length = PyBytes_GET_SIZE(headers)
        spec.headers_304_length = PyBytes_GET_SIZE(headers_304)
        spec.meta_length = PyBytes_GET_SIZE(meta)
        spec.etag_offset = etag_offset
        spec.etag_length = etag_length
        spec.last_modified = last_modified
        spec.born = born
        spec.expires = expires
        spec.stale_while_revalidate_s = stale_while_revalidate_s
        spec.stale_if_error_s = stale_if_error_s
        spec.flags = flags
        spec.fetch_time_us = fetch_time_us
        spec.kind = kind
        spec.status = <uint16_t>status
        self.calls += 1
        with nogil:
            result = nc_fill_begin(slab, &spec, may_wait, &handle)
        self.calls -= 1
        check_status(result, "begin fill")
        cdef Fill fill = Fill.__new__(Fill)
        fill.slab = self
        fill.object_handle = handle
        fill.is_open = True
        fill.is_compacted = body_length is not None
        return fill

    def delete(self, bytes key not None):
        cdef nc_status status = nc_object_delete(
            self.open_pointer(), bytes_of(key), PyBytes_GET_SIZE(key))
        if status == NC_NOT_FOUND:
            return False
        check_status(status, "delete")
        return True

    def flush(self):
        """Block until all removals so far are durable. Releases the GIL."""
        cdef nc_slab *slab = self.open_pointer()
        cdef nc_status status
        self.calls += 1
        with nogil:
            status = nc_slab_flush(slab)
        self.calls -= 1
        if status == NC_SYSTEM:
            raise OSError(5, "cannot write deletions to the cache file")
        check_status(status, "flush")

    def recovery(self):
        cdef nc_recovery recovery
        nc_slab_read_recovery(self.open_pointer(), &recovery)
        return recovery_dict(&recovery)

    def scan(self, uint64_t cursor):
        cdef nc_object handle = 0
        cdef nc_status status = nc_slab_scan(self.open_pointer(), &cursor, &handle)
        if status == NC_NOT_FOUND:
            return None, cursor
        check_status(status, "scan")
        return wrap_object(self, handle), cursor

    def hash(self, bytes key not None):
        cdef uint64_t value[2]
        check_status(
            nc_slab_hash(self.open_pointer(), bytes_of(key), PyBytes_GET_SIZE(key), value), "hash")
        return value[0], value[1]

    def sync(self):
        """Block until the whole arena is on disk. Releases the GIL."""
        cdef nc_slab *slab = self.open_pointer()
        cdef nc_status status
        self.calls += 1
        with nogil:
            status = nc_slab_sync(slab)
        self.calls -= 1
        if status == NC_SYSTEM:
            raise OSError(5, "cannot write the cache to its file")
        check_status(status, "sync")

    def detach(self, uint64_t bytes_max):
        """Release the cache file to another process, keeping only the pinned objects and fills.

        They are copied to memory, with at most `bytes_max` of bodies; the others become unreadable.
        Afterward lookups miss and new fills raise SlabFull. An engine must be paused. The GIL is
        held, so that no Python thread can use the slab meanwhile.

        Returns:
            A dict with the counts `objects`, `bytes` and `dropped`.

        Raises:
            SlabBusy: Another thread is in a blocking call. Nothing has changed.
            WrongState: The slab has no file.
        """
        cdef nc_detach_report report
        if self.calls:
            raise SlabBusy("the slab is in use by another thread")
        check_status(nc_slab_detach(self.open_pointer(), bytes_max, &report), "detach")
        return report

    def generation(self):
        return nc_slab_generation(self.open_pointer())

    def set_purge_deadline(self, double deadline_s, double interval_s):
        nc_purge_set_deadline(
            self.open_pointer(), <uint64_t>(max(deadline_s, 0) * 1e6), <uint64_t>(interval_s * 1e6)
        )

    def clear_purge_deadline(self):
        nc_purge_set_deadline(self.open_pointer(), <uint64_t>-1, 0)

    @property
    def is_revalidating(self):
        return nc_purge_is_revalidating(self.open_pointer()) != 0

    def set_policy(self, str goal not None, bytes weights):
        cdef nc_policy policy = make_policy(goal, weights)
        if nc_slab_set_policy(self.open_pointer(), &policy) != NC_OK:
            raise InvalidArgument(INVALID_WEIGHTS)

    def admit(self, bytes key not None, uint64_t size_bytes, *, uint32_t fetch_time_us,
              uint32_t lifetime_s, uint8_t kind=0):
        cdef nc_cache_request request = nc_cache_request(
            self.hash(key)[0], size_bytes, 0, lifetime_s, fetch_time_us, kind, 0)
        return RATINGS[nc_slab_admit(self.open_pointer(), &request)]

    def eviction(self):
        cdef nc_eviction_state state
        nc_slab_read_eviction(self.open_pointer(), &state)
        return state

    def start_sample(self, uint32_t shift):
        return nc_slab_start_sample(self.open_pointer(), shift)

    def read_sample(self, uint64_t cursor, uint32_t count_max):
        cdef bytearray requests = bytearray(count_max * sizeof(nc_cache_request))
        cdef uint64_t count = nc_slab_read_sample(
            self.open_pointer(), &cursor, <nc_cache_request *><char *>requests, count_max)
        del requests[count * sizeof(nc_cache_request):]
        return requests, cursor

    def tick(self, uint32_t wall_s):
        nc_slab_tick(self.open_pointer(), wall_s)

    def reclaim(self):
        return nc_slab_reclaim(self.open_pointer())

    def pages(self, uint32_t first, uint32_t count):
        return pages_list(self.open_pointer(), first, count)

    def stats(self):
        cdef nc_slab_stats stats
        nc_slab_read_stats(self.open_pointer(), &stats)
        return stats_dict(&stats)

    def close(self):
        cdef nc_status status
        if self.pointer == NULL:
            return
        if self.calls:
            raise SlabBusy("the slab is in use by another thread")
        status = nc_slab_close(self.pointer)
        if status == NC_BUSY:
            raise SlabBusy("objects are pinned, a fill is open or an engine is running")
        self.pointer = NULL
        check_status(status, "close slab")

    @property
    def closed(self):
        return self.pointer == NULL


include "parts/geo_database.pxi"
include "parts/function_calls.pxi"
include "parts/site_rules.pxi"
include "parts/slab_objects.pxi"
include "parts/slab_eviction_policy.pxi"

# -- Purges. neuro.engine.cache.purge_rule defines and packs the rules.

cdef enum:
    PURGE_RULE_BYTES = 20  # sizeof(nc_purge_rule)
    SAMPLE_BYTES = 32768


cdef int read_rules(
    bytes text, bytes rules, object counts, uint32_t wall_s, nc_purge_rules *out
) except -1:
    memset(out, 0, sizeof(nc_purge_rules))
    out.text = bytes_of(text)
    out.text_length = PyBytes_GET_SIZE(text)
    out.rules = <const nc_purge_rule *>bytes_of(rules)
    out.key_count, out.prefix_count, out.tag_count = counts
    out.wall_s = wall_s
    cdef uint64_t count = <uint64_t>out.key_count + out.prefix_count + out.tag_count
    if count * PURGE_RULE_BYTES != <uint64_t>PyBytes_GET_SIZE(rules):
        raise InvalidArgument("purge counts and rules differ in length", argument="rules")
    return 0


def purge_enforce(Slab slab not None, bytes text not None, bytes rules not None, counts,
                  uint32_t wall_s):
    """Replace the active purge rules."""
    cdef nc_purge_rules given
    cdef nc_slab *pointer = slab.open_pointer()
    read_rules(text, rules, counts, wall_s, &given)
    check_status(nc_purge_enforce(pointer, &given), "purge")


def purge_sweep(Slab slab not None, bytes text not None, bytes rules not None, counts,
                uint32_t wall_s, bint is_dry_run, int sample_count, *, bint is_by_key=False,
                size_t sample_bytes=SAMPLE_BYTES):
    """Apply purge rules to the objects; return (matched, body bytes, examined, sample keys)."""
    cdef nc_purge_rules given
    cdef nc_purge_report report
    cdef nc_status status
    cdef nc_slab *pointer = slab.open_pointer()
    cdef bytearray buffer = bytearray(sample_bytes if sample_count > 0 else 0)
    read_rules(text, rules, counts, wall_s, &given)
    memset(&report, 0, sizeof(report))
    if sample_count > 0:
        report.sample = <uint8_t *>buffer
        report.sample_length = sample_bytes
    slab.calls += 1
    with nogil:
        status = nc_purge_sweep(pointer, &given, is_dry_run, is_by_key, &report)
    slab.calls -= 1
    check_status(status, "purge")
    cdef list sample = []
    at = 0
    while at < <Py_ssize_t>report.sample_length and len(sample) < sample_count:
        length = buffer[at] | buffer[at + 1] << 8
        sample.append(bytes(buffer[at + 2 : at + 2 + length]))
        at += 2 + length
    return report.objects, report.bytes, report.seen, sample


# -- Change feed, used to announce stored objects to other nodes.

CHANGE_STORED = NC_CHANGE_STORED
CHANGE_REMOVED = NC_CHANGE_REMOVED
CHANGE_REFRESHED = NC_CHANGE_REFRESHED

cdef enum:
    CHANGES_MAX = 1024  # per poll: 32 KiB on the stack


def watch_changes(Slab slab not None, uint32_t count):
    check_status(nc_slab_watch(slab.open_pointer(), count), "watch")


def poll_changes(Slab slab not None):
    cdef nc_change changes[CHANGES_MAX]
    cdef uint64_t dropped = 0
    cdef uint32_t number = nc_slab_poll_changes(
        slab.open_pointer(), changes, CHANGES_MAX, &dropped)
    cdef list taken = []
    cdef uint32_t i
    for i in range(number):
        key = PyBytes_FromStringAndSize(<const char *>changes[i].key, 16)
        taken.append((changes[i].kind, key, changes[i].object))
    return taken, dropped


def filter_changes(Slab slab not None, list changes not None, tuple known not None,
                   uint64_t large_bytes):
    cdef Object pinned
    cdef int kind
    for change in changes:
        kind, key, handle = <tuple>change
        is_wanted = False
        for keys in known:
            is_wanted = is_wanted or key in keys
        if not is_wanted and kind == NC_CHANGE_STORED:
            pinned = slab.pin(handle)
            if pinned is not None:
                is_wanted = pinned.describe().body_length >= large_bytes
                pinned.drop()
        if is_wanted:
            yield change


# -- Statistics, the page map and checksums.


cdef dict stats_dict(const nc_slab_stats *stats):
    cdef dict result = stats[0]
    classes = result.pop("size_class")
    result["size_classes"] = classes[:result.pop("size_class_count")]
    return result


cdef list pages_list(nc_slab *slab, uint32_t first, uint32_t count):
    """Return (size class or None, slots taken, is draining) for each slab page."""
    cdef nc_page_info pages[256]
    cdef uint32_t found = 256, at
    cdef list result = []
    while count and found == 256:
        found = nc_slab_read_pages(slab, first, min(count, 256u), pages)
        for at in range(found):
            size_class = pages[at].size_class
            result.append((
                None if size_class == NC_SIZE_CLASS_NONE else size_class,
                pages[at].slots_taken, bool(pages[at].is_draining)))
        first += found
        count -= found
    return result


def slice_key(bytes manifest_key not None, uint64_t nonce, uint64_t number):
    """Return the cache key of slice `number`, or None if it would be too long."""
    cdef bytes out = PyBytes_FromStringAndSize(NULL, NC_KEY_BYTES_MAX)
    cdef uint64_t length = nc_slice_key(
        bytes_of(manifest_key), len(manifest_key), nonce, number, <uint8_t *>bytes_of(out))
    return out[:length] if length else None


def slice_nonce(bytes key not None):
    """Return the manifest's nonce from a slice key, or None for any other key."""
    cdef uint64_t nonce = 0
    return nonce if nc_slice_nonce(bytes_of(key), len(key), &nonce) else None


def enable_crash_reports(int32_t fd):
    """Write a backtrace to `fd` on a fatal signal, and give this thread a signal stack."""
    nc_crash_reports_enable(fd)


def crc32c(data, uint32_t value=0):
    """Return the CRC-32C of `data`, continuing from the checksum `value`."""
    cdef uint32_t result = value
    cdef Py_buffer view
    # Avoid a typed memoryview: creating one costs 10 times as much as a short record's checksum.
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        if view.len >= CRC_UNLOCKED_BYTES_MIN:
            with nogil:
                result = nc_crc32c(value, <const uint8_t *> view.buf, view.len)
        elif view.len:
            result = nc_crc32c(value, <const uint8_t *> view.buf, view.len)
    finally:
        PyBuffer_Release(&view)
    return result
