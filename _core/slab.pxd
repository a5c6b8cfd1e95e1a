# Declarations of the slab for other extensions (neuro._core.engine).
#
# Owns: the C names of the slab's ABI and the shape of the Python classes. Only slab.pyx links the native
# library; others get its functions through `engine_api` and its pointers through `Slab`.

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t


cdef extern from "neurocache.h" nogil:
    uint64_t NC_LENGTH_UNKNOWN
    uint32_t NC_TIME_NEVER, NC_PAGE_BYTES, NC_KEY_BYTES_MAX
    uint32_t NC_SIZE_CLASS_NONE
    int NC_OK, NC_NOT_FOUND, NC_NO_SPACE, NC_TOO_LARGE, NC_INVALID, NC_BUSY, NC_WRONG_STATE
    int NC_SYSTEM, NC_NO_MEMORY, NC_INCOMPLETE, NC_FULL, NC_CORRUPT, NC_WOULD_WAIT
    int NC_OBJECT_NO_DIRECT_HIT, NC_OBJECT_AUTHORIZED_OK, NC_OBJECT_BODILESS, NC_OBJECT_PREFETCHED
    int NC_OBJECT_VARIANTS

    ctypedef int32_t nc_status
    ctypedef uint64_t nc_object
    ctypedef struct nc_slab:
        pass
    ctypedef struct nc_engine_api:
        pass

    ctypedef struct nc_slab_options:
        const char *path
        uint64_t arena_bytes
        uint64_t object_bytes_max
        uint64_t hash_key[2]
        uint32_t reader_count_max
        uint32_t fail_allocation
        uint64_t scrub_bytes_per_s
        uint64_t memory_bytes
        uint64_t skip_residency_audit

    ctypedef struct nc_recovery:
        uint64_t objects, bytes, torn, superseded, duration_us
        uint16_t previous, discarded
        uint32_t is_scanning

    int NC_GOAL_LATENCY, NC_GOAL_HITS, NC_GOAL_BYTES
    uint32_t NC_SAMPLE_REQUESTS_MAX
    ctypedef struct nc_simulator:
        pass
    ctypedef struct nc_simulator_step:
        float reward

    ctypedef struct nc_policy:
        const uint8_t *weights
        uint32_t weights_bytes, goal

    ctypedef struct nc_miss_prices:
        float per_miss, per_mean_wait, per_byte

    ctypedef struct nc_cache_request:
        uint64_t hash, bytes
        uint32_t wall_s, lifetime_s, fetch_time_us
        uint16_t kind, client

    ctypedef struct nc_eviction_state:
        uint64_t lease_counts[5]
        uint64_t rejection_count, object_count, marker_count, html_count, used_bytes
        bint has_been_full

    ctypedef struct nc_object_usage:
        uint32_t access_count, fetch_time_us
        float lease
        bint is_released

    ctypedef struct nc_simulator_totals:
        uint64_t requests, misses, missed_bytes, fetch_time_us, waited_us

    ctypedef struct nc_fill_spec:
        const uint8_t *key
        const uint8_t *headers
        const uint8_t *headers_304
        const uint8_t *meta
        uint64_t body_length
        uint32_t key_length
        uint32_t headers_length
        uint32_t headers_304_length
        uint32_t meta_length
        uint32_t etag_offset
        uint32_t etag_length
        uint32_t last_modified
        uint32_t born
        uint32_t expires
        uint32_t stale_while_revalidate_s
        uint32_t stale_if_error_s
        uint32_t flags
        uint16_t status
        uint8_t kind
        uint32_t fetch_time_us

    ctypedef struct nc_object_info:
        const uint8_t *key
        const uint8_t *headers
        const uint8_t *headers_304
        const uint8_t *meta
        uint64_t body_length
        uint64_t filled
        uint32_t key_length
        uint32_t headers_length
        uint32_t headers_304_length
        uint32_t meta_length
        uint32_t etag_offset
        uint32_t etag_length
        uint32_t last_modified
        uint32_t born
        uint32_t expires
        uint32_t stale_while_revalidate_s
        uint32_t stale_if_error_s
        uint32_t flags
        uint32_t state
        uint32_t pins
        uint16_t status
        uint32_t body_crc32c

    int NC_OBJECT_TAGGED, NC_OBJECT_SOFT_PURGED, NC_OBJECT_ANY_COOKIE

    ctypedef struct nc_purge_rule:
        uint32_t offset, length, parent, hard, soft

    ctypedef struct nc_purge_rules:
        const uint8_t *text
        const nc_purge_rule *rules
        uint64_t text_length
        uint32_t key_count
        uint32_t prefix_count
        uint32_t tag_count
        uint32_t wall_s

    ctypedef struct nc_purge_report:
        uint64_t objects
        uint64_t bytes
        uint64_t seen
        uint8_t *sample
        uint64_t sample_length

    int NC_CHANGE_STORED, NC_CHANGE_REMOVED, NC_CHANGE_REFRESHED

    ctypedef struct nc_change:
        nc_object object
        uint8_t key[16]
        uint32_t kind

    ctypedef struct nc_page_info:
        uint32_t slots_taken
        uint16_t size_class
        uint16_t is_draining

    ctypedef struct nc_size_class_stats:
        uint64_t slot_bytes, page_count, slots_total, slots_live, bytes_requested, evictions

    ctypedef struct nc_slab_stats:
        uint64_t arena_bytes, pages_total, pages_free, objects_live, objects_filling
        uint64_t objects_retired, body_bytes_live, lookups, lookup_hits, fills, fills_aborted
        uint64_t evictions, evicted_bytes, deletes, allocation_failures, pages_moved, expirations
        uint64_t objects_corrupt, objects_verified, bytes_withheld, bytes_scrubbed, checkpoints
        uint64_t objects_relocated, relocated_bytes
        uint64_t sync_failures, objects_restored, objects_torn
        uint64_t index_slots, index_used
        uint64_t memory_bytes_max, memory_bytes, head_bytes, reclaimed_bytes
        uint64_t disk_reads, disk_read_bytes, disk_read_us, disk_written_bytes, disk_errors
        uint64_t disk_frozen, disk_read_only
        uint32_t size_class_count
        nc_size_class_stats size_class[48]


cdef class Slab:
    cdef nc_slab *pointer
    # Calls in progress without the GIL. While there are any, `close` raises instead of waiting.
    cdef int calls
    cdef readonly uint64_t object_bytes_max
    cdef nc_slab *open_pointer(self) except NULL


# Raise the exception for a status other than NC_OK, with `operation` in its message.
cdef int check_status(nc_status status, str operation) except -1

# Return the table of engine functions from the linked library.
cdef const nc_engine_api *engine_api() noexcept
