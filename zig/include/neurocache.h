/*
 * C ABI of NeuroCache's native library. This is the best file to read first.
 *
 * The library is written in Zig and has two parts:
 *
 * - The slab is the object store: one memory-mapped arena divided into size classes, as in
 *   memcached, with a hash index, eviction and crash recovery.
 * - The edge engine is a multithreaded HTTP server and origin client. It serves cache hits from the
 *   slab and fetches the misses. A request for the node itself is queued as an event for
 *   Python, which responds with the nc_request_* functions.
 *
 * This file declares what the Cython extensions call directly, because it runs per request or owns
 * native memory. Zig takes the types in shared/abi_types.zig from here, and static asserts
 * (zig/test/abi_check.c) check the others. Everything else goes through nc_call, and is declared in
 * zig/src/interface/interface.zig, from which its Python side is generated.
 *
 * Conventions:
 *
 * - Functions are named nc_<object>_<verb>. A call that can fail returns an nc_status and writes
 *   its results through out-pointers.
 * - There are no C++ or Python types, no structs passed by value and no callbacks into Python.
 * - Object timestamps are Unix seconds (uint32, valid until 2106). Timeouts are milliseconds.
 * - A function may be called from any thread unless its comment says otherwise.
 */
#ifndef NEUROCACHE_H
#define NEUROCACHE_H

#include <stddef.h>
#include <stdint.h>

/* Return a hash of this file and of the generated interface. Python refuses any other library. */
uint64_t nc_interface_digest(void);

/* Write a backtrace to `fd` on a panic or fatal signal, and give the calling thread a signal stack. */
void nc_crash_reports_enable(int32_t fd);

/* Return the CRC-32C of `bytes`, continuing from the checksum `value` (0 to start). */
uint32_t nc_crc32c(uint32_t value, const uint8_t *bytes, uint64_t length);

typedef int32_t nc_status;
enum {
    NC_OK = 0,
    NC_NOT_FOUND = -1,   /* no such object, or the request's client has disconnected */
    NC_NO_SPACE = -2,    /* nothing could be evicted: every byte is pinned or filling */
    NC_TOO_LARGE = -3,   /* exceeds object_bytes_max or the length given to nc_fill_begin */
    NC_INVALID = -4,     /* an argument is outside its documented range */
    NC_BUSY = -5,        /* still pinned or in use; try again later */
    NC_WRONG_STATE = -6, /* for example, a second response to one request */
    NC_SYSTEM = -7,      /* a system call failed: see the errno out-parameter */
    NC_NO_MEMORY = -8,   /* malloc or mmap failed */
    NC_INCOMPLETE = -9,  /* fill published with fewer body bytes than declared */
    NC_FULL = -10,       /* a bounded queue is full */
    NC_CORRUPT = -11,    /* checksum mismatch; the object is not served again */
    /*
     * The call would block on the disk or on readers, and may_wait was 0. Retry on a thread that
     * may block.
     */
    NC_WOULD_WAIT = -12,
};

/* ------------------------------------------------------- generated interface */

typedef struct nc_engine nc_engine;

/*
 * Call the function `name` of zig/src/interface/interface.zig. `arguments` is a msgpack array, and
 * `engine` is NULL unless the function takes one. The encoded result is in `buffer`. Returns
 * NC_NOT_FOUND for an unknown name, NC_INVALID for arguments that the function does not accept,
 * NC_WRONG_STATE if the engine has stopped, and NC_NO_MEMORY if the buffer is too small.
 */
nc_status nc_call(const char *name, nc_engine *engine, const uint8_t *arguments, uint64_t length,
                  uint8_t *buffer, uint64_t buffer_length, const uint8_t **out, uint64_t *out_length);

/* ------------------------------------------------------------------ slab */

typedef struct nc_slab nc_slab;

/*
 * Object handle. The low 32 bits identify the slot in this process, and the high 32 bits are the
 * slot's generation. A stale handle fails with NC_NOT_FOUND; it never resolves to another object. 0
 * means no object.
 */
typedef uint64_t nc_object;

#define NC_PAGE_BYTES (1u << 20)
#define NC_ARENA_BYTES_MAX (32ull << 40)
#define NC_BODY_BYTES_MAX (64ull << 30)
#define NC_KEY_BYTES_MAX 16384u
#define NC_PART_BYTES_MAX 65535u /* limit on each of headers, headers_304 and meta */
#define NC_LENGTH_UNKNOWN UINT64_MAX
#define NC_TIME_NEVER UINT32_MAX

typedef struct nc_slab_options {
    const char *path;           /* arena file, created if missing; NULL: anonymous memory */
    uint64_t arena_bytes;       /* rounded down to whole pages; at least 8 pages */
    uint64_t object_bytes_max;  /* largest body; 0: a quarter of the arena */
    uint64_t hash_key[2];       /* SipHash-128 key for a new arena; an existing one keeps its key */
    uint32_t reader_count_max;  /* epoch slots; 0: 64 */
    uint32_t fail_allocation;   /* for tests: fail the n-th internal allocation; 0: never */
    uint64_t scrub_bytes_per_s; /* rate of background checksum verification; 0: disabled */
    /*
     * Limit on the resident part of a file-backed arena, at least 8 pages; 0: no limit. Object
     * heads are always resident.
     */
    uint64_t memory_bytes;
    /* For tests: nonzero makes residency independent of what the kernel evicts from its cache. */
    uint64_t skip_residency_audit;
} nc_slab_options;

/*
 * Open or create an arena. The slab is usable immediately: objects from a previous process appear
 * as a background recovery scan finds them. A file with a different schema or layout is emptied.
 * A smaller file grows and keeps its objects. A larger one shrinks before this call returns, and
 * keeps at least its uploads. If they do not fit, it keeps its size, and the result is NC_NO_SPACE.
 */
nc_status nc_slab_open(const nc_slab_options *options, nc_slab **out, int32_t *out_errno);
/*
 * Write the arena to its file and close it. Returns NC_BUSY while an object is pinned, a fill is
 * open or a reader is registered.
 */
nc_status nc_slab_close(nc_slab *slab);

/* State in which the arena file was found when it was opened. */
enum {
    NC_RECOVERY_NONE = 0,
    NC_RECOVERY_CLEAN = 1,
    NC_RECOVERY_KILLED = 2,       /* process crash: objects with intact headers are recovered */
    NC_RECOVERY_CRASHED = 3,      /* host crash: each body is verified before it is served */
};

/* Why the recovery scan restores only the uploads. */
enum {
    NC_DISCARD_NONE = 0,
    NC_DISCARD_OLD_SCHEMA = 1,
    NC_DISCARD_CLOCK_BACK = 2, /* the clock went back, so expired responses would be fresh */
};

typedef struct nc_recovery {
    uint64_t objects;     /* objects recovered so far */
    uint64_t bytes;       /* total size of their bodies */
    uint64_t torn;        /* object headers that were only partly written */
    uint64_t superseded;  /* intact objects that had been removed or replaced */
    uint64_t duration_us; /* time spent scanning so far */
    uint16_t previous;    /* NC_RECOVERY_* */
    uint16_t discarded;   /* NC_DISCARD_* */
    uint32_t is_scanning;
} nc_recovery;

void nc_slab_read_recovery(nc_slab *slab, nc_recovery *out);

/* Object flags. They control what the edge engine may do with an object. */
enum {
    NC_OBJECT_NO_DIRECT_HIT = 1u << 0, /* never served as it is: Vary marker, manifest, slice */
    /* May be served to requests with Authorization (RFC 9111 section 3.5). */
    NC_OBJECT_AUTHORIZED_OK = 1u << 1,
    NC_OBJECT_BODILESS = 1u << 2,     /* the status has no body (204, 304) */
    NC_OBJECT_PREFETCHED = 1u << 3,   /* prefetched and unused; the first hit clears this */
    /* Vary marker. Its body is "1 ", a nonce, a space and the comma-separated header names. */
    NC_OBJECT_VARIANTS = 1u << 4,
    NC_OBJECT_TAGGED = 1u << 6,       /* meta ends with purge tags; see nc_purge_rule */
    NC_OBJECT_SOFT_PURGED = 1u << 5,  /* soft-purged and not revalidated since */
    NC_OBJECT_ANY_COOKIE = 1u << 7,   /* may be served to requests with a session cookie */
};

typedef struct nc_fill_spec {
    const uint8_t *key;         /* full cache key, 1..NC_KEY_BYTES_MAX bytes */
    /*
     * Response header lines ("Name: value\r\n"), without framing headers, Age, Cache-Status and
     * Connection.
     */
    const uint8_t *headers;
    const uint8_t *headers_304; /* the subset sent with 304 (RFC 9110 section 15.4.5) */
    const uint8_t *meta;        /* msgpack; see http/caching/metadata.zig */
    uint64_t body_length;       /* bytes, or NC_LENGTH_UNKNOWN */
    uint32_t key_length;
    uint32_t headers_length;
    uint32_t headers_304_length;
    uint32_t meta_length;
    uint32_t etag_offset;       /* position of the ETag value in headers, with quotes and W/ */
    uint32_t etag_length;
    uint32_t last_modified;     /* Unix seconds; 0: none */
    uint32_t born;              /* Unix seconds at which Age was 0 */
    uint32_t expires;           /* Unix seconds at which it becomes stale, or NC_TIME_NEVER */
    uint32_t stale_while_revalidate_s;
    uint32_t stale_if_error_s;
    uint32_t flags;             /* NC_OBJECT_* */
    uint16_t status;            /* 100..599 */
    uint8_t kind;               /* NC_KIND_* */
    uint32_t fetch_time_us;     /* 0: an upload, which cannot be fetched again */
} nc_fill_spec;

/*
 * Allocate an object in state FILLING, evicting others if necessary. The strings in `spec` are
 * copied. The object is pinned for the writer, and is not in the index until it is published.
 */
nc_status nc_fill_begin(nc_slab *slab, const nc_fill_spec *spec, int32_t may_wait, nc_object *out);
/*
 * Append bytes to the body; concurrent readers see them immediately. *out_count is the number of
 * bytes written, even on failure. A disk error also returns NC_NO_SPACE. Another thread may abort
 * the fill during this call or nc_fill_compact, provided that the caller holds its own pin.
 */
nc_status nc_fill_write(nc_slab *slab, nc_object fill, const uint8_t *bytes, uint64_t length, int32_t may_wait,
                        uint64_t *out_count);
/*
 * Copy a finished body of unknown length into slots of the right size. *out is a second fill, which
 * the caller must pass to nc_fill_publish or abort. It is 0 if a copy is not worthwhile or there is
 * no space. After NC_CORRUPT the caller must abort the fill.
 */
nc_status nc_fill_compact(nc_slab *slab, nc_object fill, int32_t may_wait, nc_object *out);
/*
 * Make the object LIVE and add it to the index, replacing any object with the same key. Never
 * blocks.
 *
 * *out is the stored object. The writer's pin moves to it, and the caller must release it with
 * nc_object_unpin. If `copy` is not 0, it is the stored object, and `fill` remains readable only
 * for those that already pinned it. Notify readers with the handle of `fill`.
 */
nc_status nc_fill_publish(nc_slab *slab, nc_object fill, nc_object copy, nc_object *out);
/* Complete a fill for its current readers without indexing it (uncacheable response). */
nc_status nc_fill_complete_unindexed(nc_slab *slab, nc_object fill);
/* Mark a fill DEAD and release the writer's pin. Its readers see a failed body. */
nc_status nc_fill_abort(nc_slab *slab, nc_object fill);

typedef struct nc_object_info {
    const uint8_t *key;
    const uint8_t *headers;
    const uint8_t *headers_304;
    const uint8_t *meta;
    uint64_t body_length; /* NC_LENGTH_UNKNOWN while filling without a declared length */
    uint64_t filled;      /* body bytes readable now */
    uint32_t key_length;
    uint32_t headers_length;
    uint32_t headers_304_length;
    uint32_t meta_length;
    uint32_t etag_offset;
    uint32_t etag_length;
    uint32_t last_modified;
    uint32_t born;
    uint32_t expires;
    uint32_t stale_while_revalidate_s;
    uint32_t stale_if_error_s;
    uint32_t flags;
    uint32_t state;       /* NC_STATE_* */
    uint32_t pins;
    uint16_t status;
    uint32_t body_crc32c; /* 0 unless the state is NC_STATE_LIVE */
} nc_object_info;

/*
 * Object states. DEAD is an aborted fill. An object that is evicted, replaced or deleted while
 * pinned stays LIVE and intact until the last pin is released.
 */
enum { NC_STATE_FREE = 0, NC_STATE_FILLING = 1, NC_STATE_LIVE = 2, NC_STATE_DEAD = 3 };

/*
 * Look up the LIVE object for a key and pin it. The caller must call nc_object_unpin. If `touch` is
 * not 0, the lookup counts as an access for the eviction policy.
 */
nc_status nc_object_acquire(nc_slab *slab, const uint8_t *key, uint64_t key_length, int32_t touch, nc_object *out);
/* Add a pin to an object that the caller has already pinned. */
nc_status nc_object_pin(nc_slab *slab, nc_object object);
nc_status nc_object_unpin(nc_slab *slab, nc_object object);
/* Describe a pinned object. The pointers in *out are valid as long as the pin is held. */
nc_status nc_object_describe(nc_slab *slab, nc_object object, nc_object_info *out);
/*
 * Return the longest contiguous run of readable body bytes at `offset`. *out_length is 0 at the end
 * of the bytes written so far. Returns NC_CORRUPT if the body fails verification after a host
 * crash.
 */
nc_status nc_object_chunk(nc_slab *slab, nc_object object, uint64_t offset, const uint8_t **out, uint64_t *out_length);
/*
 * Bring a range of the body into memory and verify it, so that reading it does not block. Returns
 * NC_CORRUPT on a checksum mismatch or a disk read error.
 */
nc_status nc_object_load(nc_slab *slab, nc_object object, uint64_t offset, uint64_t length, int32_t may_wait);
/*
 * Update an object's freshness after a 304 that did not change its headers. A shortened lifetime is
 * durable after the next nc_slab_flush.
 */
nc_status nc_object_refresh(nc_slab *slab, nc_object object, uint32_t born, uint32_t expires,
                            uint32_t stale_while_revalidate_s, uint32_t stale_if_error_s);
/* Set whether a LIVE object competes for space for a day after it expires, instead of being
 * evicted first. */
nc_status nc_object_set_retained(nc_slab *slab, nc_object object, uint32_t is_retained);
/*
 * Remove a key from the index, or return NC_NOT_FOUND. Responses in progress complete. After the
 * next nc_slab_flush, no crash can bring back an earlier object for the key.
 */
nc_status nc_object_delete(nc_slab *slab, const uint8_t *key, uint64_t key_length);
/*
 * Like nc_object_delete, but for all older versions of this pinned object. Without this call, the
 * removal of a replaced object becomes durable after about 0.2 s.
 */
nc_status nc_object_confirm(nc_slab *slab, nc_object object);
/*
 * Make all removals so far durable. Blocks for one disk write, which concurrent callers share.
 * After NC_SYSTEM (a disk error or a frozen file system), the caller must not acknowledge them.
 */
nc_status nc_slab_flush(nc_slab *slab);
/*
 * Iterate over LIVE objects in slot order. Pins and returns the first object at or after *cursor,
 * and advances the cursor. Returns NC_NOT_FOUND at the end. Objects stored or removed during the
 * iteration may or may not be returned.
 */
nc_status nc_slab_scan(nc_slab *slab, uint64_t *cursor, nc_object *out);
/*
 * Purge rule. It matches an object if its text matches and the object's generation is not greater
 * than the rule's. The text is a full primary key, a prefix of one, or a tag. The primary key of a
 * variant (`vary:...`) is the end of its key.
 *
 * With NC_OBJECT_TAGGED, an object's meta ends with its NUL-terminated tags, followed by their
 * total length as a little-endian uint16.
 */
typedef struct nc_purge_rule {
    uint32_t offset; /* position of the text (at least 1 byte) in nc_purge_rules.text */
    uint32_t length;
    /* For a prefix rule: 1-based index of the longest other prefix that it starts with; 0: none. */
    uint32_t parent;
    uint32_t hard;   /* remove objects up to this generation; 0: none */
    uint32_t soft;   /* mark objects up to this generation stale; 0: none */
} nc_purge_rule;

typedef struct nc_purge_rules {
    const uint8_t *text;
    /* Keys, then prefixes, then tags. Each kind is sorted bytewise and has no duplicates. */
    const nc_purge_rule *rules;
    uint64_t text_length;
    uint32_t key_count;
    uint32_t prefix_count;
    uint32_t tag_count;
    uint32_t wall_s; /* expiry time given to soft-purged objects, in Unix seconds */
} nc_purge_rules;

typedef struct nc_purge_report {
    uint64_t objects;       /* objects matched, not counting Vary markers */
    uint64_t bytes;         /* total size of their bodies */
    uint64_t seen;          /* objects examined */
    /* Optional buffer for primary keys of matched objects, each preceded by a uint16 length. */
    uint8_t *sample;
    uint64_t sample_length; /* in: capacity of sample; out: bytes used */
} nc_purge_report;

/* Write the whole arena to disk and block until done. Does nothing without a file. */
nc_status nc_slab_sync(nc_slab *slab);

typedef struct nc_detach_report {
    uint64_t objects; /* pinned objects that remain readable */
    uint64_t bytes;   /* memory that their bodies may take */
    uint64_t dropped; /* pinned objects that are now unreadable */
} nc_detach_report;

/*
 * Release the cache file to another process. Pinned objects and open fills are copied to private
 * memory, with at most `bytes_max` of bodies, and stay usable. Lookups then miss, and new fills get
 * NC_NO_SPACE. No other thread may use the slab during the call. Blocks.
 */
nc_status nc_slab_detach(nc_slab *slab, uint64_t bytes_max, nc_detach_report *out);
/* Return the generation of the newest fill. A purge issued now applies up to it. */
uint32_t nc_slab_generation(nc_slab *slab);
/*
 * Set the purge deadline, a time of CLOCK_BOOTTIME, or UINT64_MAX for none. Once it has passed, a
 * revalidation round begins every `interval_us`, until a deadline in the future is set. During a
 * round, the engine does not serve a site's object from before the round until it has revalidated
 * the object. The cache file is not written.
 */
void nc_purge_set_deadline(nc_slab *slab, uint64_t deadline_us, uint64_t interval_us);
/* Return 1 if the deadline has passed. */
uint32_t nc_purge_is_revalidating(nc_slab *slab);
/* Return 1 if the current round still applies to this pinned object. */
uint32_t nc_object_needs_revalidation(nc_slab *slab, nc_object object);
/*
 * Replace the active purge rules with a copy of `rules`, which may be empty. From now on the engine
 * does not find matching objects. nc_object_acquire finds them only after a soft purge, as stale
 * objects.
 */
nc_status nc_purge_enforce(nc_slab *slab, const nc_purge_rules *rules);
/*
 * Scan all objects and remove or mark stale those that match; a dry run only counts them.
 * Afterwards the rules no longer need to be enforced. Do not call this during the recovery scan,
 * which may still add objects. With `is_by_key`, only the key rules apply, and their objects are
 * found through the index (slab/purge/purge_by_key.zig).
 */
nc_status nc_purge_sweep(nc_slab *slab, const nc_purge_rules *rules, int32_t is_dry_run, int32_t is_by_key, nc_purge_report *report);
/* Change feed: index updates in order. For each key, the latest change wins. */
enum { NC_CHANGE_STORED = 1, NC_CHANGE_REMOVED = 2, NC_CHANGE_REFRESHED = 3 };
typedef struct nc_change {
    nc_object object; /* may be stale by now, in which case nc_object_pin fails */
    /* BLAKE2b-128 of the key, personalized with "nc-cache-key"; the same on all nodes. */
    uint8_t key[16];
    uint32_t kind;    /* NC_CHANGE_* */
    uint32_t reserved;
} nc_change;
/* Start the change feed with a buffer of `count` entries (at most 2^20), or stop it with 0. */
nc_status nc_slab_watch(nc_slab *slab, uint32_t count);
/*
 * Pop up to `count` changes and return their number. *dropped is the number lost to a full buffer
 * since the last call. Single consumer.
 */
uint32_t nc_slab_poll_changes(nc_slab *slab, nc_change *out, uint32_t count, uint64_t *dropped);
/* Compute the 128-bit SipHash-1-3 of a key, as used by the index. */
nc_status nc_slab_hash(nc_slab *slab, const uint8_t *key, uint64_t key_length, uint64_t out[2]);
/* Free retired objects that no longer have readers. Cheap; fills call it automatically. */
uint64_t nc_slab_reclaim(nc_slab *slab);

/*
 * Sliced objects (slab/slice_layout.zig). nc_slice_key writes the cache key of slice `number` and
 * returns its length, or 0 if it is too long.
 */
uint64_t nc_slice_key(const uint8_t *manifest_key, uint64_t key_length, uint64_t nonce, uint64_t number,
                      uint8_t out[NC_KEY_BYTES_MAX]);
/* Read the manifest's nonce from a slice key and return 1. Returns 0 for any other key. */
uint32_t nc_slice_nonce(const uint8_t *key, uint64_t key_length, uint64_t *out);

#define NC_SIZE_CLASS_COUNT_MAX 48

typedef struct nc_size_class_stats {
    uint64_t slot_bytes;
    uint64_t page_count;
    uint64_t slots_total;
    uint64_t slots_live;
    uint64_t bytes_requested; /* bytes used in live slots; the rest is internal fragmentation */
    uint64_t evictions;
} nc_size_class_stats;

typedef struct nc_slab_stats {
    uint64_t arena_bytes;
    uint64_t pages_total;
    uint64_t pages_free;
    uint64_t objects_live;
    uint64_t objects_filling;
    uint64_t objects_retired;     /* removed, but still held by a reader or a pin */
    uint64_t body_bytes_live;
    uint64_t lookups;             /* by nc_object_acquire; the engine counts its own */
    uint64_t lookup_hits;
    uint64_t fills;
    uint64_t fills_aborted;
    uint64_t evictions;
    uint64_t evicted_bytes;
    uint64_t deletes;
    uint64_t allocation_failures; /* calls that returned NC_NO_SPACE */
    uint64_t pages_moved;         /* slab pages reassigned to another size class */
    uint64_t expirations;         /* objects removed because they were too stale to serve */
    uint64_t objects_corrupt;     /* objects that failed verification */
    uint64_t objects_verified;    /* bodies that passed verification after a host crash */
    uint64_t bytes_withheld;      /* space of corrupt objects, quarantined until restart */
    uint64_t bytes_scrubbed;      /* bytes verified in the background */
    uint64_t checkpoints;         /* full arena syncs, each of which resets the removal journal */
    uint64_t objects_relocated;   /* objects copied because their page was reassigned */
    uint64_t relocated_bytes;     /* their heads, plus bodies not stored in extents */
    uint64_t sync_failures;       /* disk errors in background syncs */
    uint64_t objects_restored;    /* objects recovered from a previous process */
    uint64_t objects_torn;        /* partly written object headers found during recovery */
    uint64_t index_slots;
    uint64_t index_used;
    uint64_t memory_bytes_max;    /* limit on the resident part of the arena */
    uint64_t memory_bytes;        /* bytes resident now */
    uint64_t head_bytes;          /* part of memory_bytes for object heads, always resident */
    uint64_t disk_reads;
    uint64_t disk_read_bytes;
    uint64_t disk_read_us;        /* total time spent in disk reads */
    uint64_t disk_written_bytes;  /* body bytes written directly, bypassing the mapping */
    uint64_t disk_errors;         /* failed reads and writes */
    uint64_t reclaimed_bytes;     /* bytes paged out by the kernel under host memory pressure */
    uint64_t disk_frozen;         /* 1 while the file system blocks writes */
    uint64_t disk_read_only;      /* 1 while the file system rejects writes */
    uint32_t size_class_count;
    nc_size_class_stats size_class[NC_SIZE_CLASS_COUNT_MAX];
} nc_slab_stats;

void nc_slab_read_stats(nc_slab *slab, nc_slab_stats *out);

#define NC_SIZE_CLASS_NONE 0xffffu

typedef struct nc_page_info {
    uint32_t slots_taken; /* live, filling or retired; a page has slots_total / page_count */
    uint16_t size_class; /* index into nc_slab_stats.size_class; NC_SIZE_CLASS_NONE: free, or page 0 */
    uint16_t is_draining; /* being emptied for another size class */
} nc_page_info;

/*
 * Describe up to `count` slab pages starting at `first`, and return their number. Takes no lock.
 * Page 0 holds the superblock.
 */
uint32_t nc_slab_read_pages(nc_slab *slab, uint32_t first, uint32_t count, nc_page_info *out);

/* ---------------------------------------------------------------- eviction policy */

/* What eviction minimizes: a sum of misses, waiting time and missed bytes; misses; missed bytes. */
enum { NC_GOAL_LATENCY = 0, NC_GOAL_HITS = 1, NC_GOAL_BYTES = 2 };
enum { NC_KIND_PAGE = 1u << 0, NC_KIND_QUERY = 1u << 1, NC_KIND_PREFETCHED = 1u << 2 };
/* The first two are not admitted. A cold object has not been requested before. */
enum { NC_RATING_COLD, NC_RATING_REJECTED, NC_RATING_ORDINARY, NC_RATING_POPULAR };

#define NC_LEASE_COUNT 5u
#define NC_SAMPLE_REQUESTS_MAX 131072u

typedef struct nc_policy {
    const uint8_t *weights; /* of the PPO actor (eviction/actor.zig); NULL selects the formula */
    uint32_t weights_bytes;
    uint32_t goal;          /* NC_GOAL_* */
} nc_policy;

/* The terms of the miss cost; see eviction/miss_cost.zig. */
typedef struct nc_miss_prices {
    float per_miss;
    float per_mean_wait; /* for waiting as long as the mean fetch time of all requests */
    float per_byte;
} nc_miss_prices;

/* A request, as the eviction policy sees it. */
typedef struct nc_cache_request {
    uint64_t hash; /* low half of the key's hash */
    uint64_t bytes;
    uint32_t wall_s;
    uint32_t lifetime_s; /* for how long a new copy can be served */
    uint32_t fetch_time_us;
    uint16_t kind;   /* NC_KIND_* */
    uint16_t client; /* a hash of its address, or 0 if that is unknown */
} nc_cache_request;

typedef struct nc_eviction_state {
    uint64_t lease_counts[NC_LEASE_COUNT]; /* the actor's decisions on stored objects */
    uint64_t rejection_count;                /* objects that were not admitted */
    uint64_t object_count;
    uint64_t marker_count; /* the Vary markers among those objects */
    uint64_t html_count;   /* the HTML responses among them */
    uint64_t used_bytes;
    uint64_t has_been_full;
} nc_eviction_state;

typedef struct nc_object_usage {
    uint32_t access_count; /* includes earlier versions, and at most 31 hits per review */
    uint32_t fetch_time_us;
    float lease;           /* in miss costs; always 0 under the formula */
    uint32_t is_released;  /* whether it is evicted as soon as its slot is needed */
} nc_object_usage;

/* Return the weights with which every slab and simulator starts, and store their size. */
const uint8_t *nc_policy_pretrained_weights(uint32_t *bytes);
/* Store the prices of a policy's goal. Returns 1 on success, and 0 for an invalid goal. */
uint32_t nc_policy_read_prices(const nc_policy *policy, nc_miss_prices *out);

/* Change the policy, keeping all objects. Invalid weights or goals change nothing. */
nc_status nc_slab_set_policy(nc_slab *slab, const nc_policy *policy);
/* Set the wall clock used to find expired objects. A running engine does this itself. */
void nc_slab_tick(nc_slab *slab, uint32_t wall_s);
/* Count a miss and return its NC_RATING_*. */
uint32_t nc_slab_admit(nc_slab *slab, const nc_cache_request *request);
void nc_slab_read_eviction(nc_slab *slab, nc_eviction_state *out);
/* Describe a pinned object. */
nc_status nc_object_read_usage(nc_slab *slab, nc_object object, nc_object_usage *out);

/* Record the requests for one key in 2^shift from now on. Returns the cursor of the next one. */
uint64_t nc_slab_start_sample(nc_slab *slab, uint32_t shift);
/*
 * Copy up to `count` recorded requests from `cursor` on, advance it, and return their number. Only
 * the last NC_SAMPLE_REQUESTS_MAX are kept. Takes no lock.
 */
uint64_t nc_slab_read_sample(nc_slab *slab, uint64_t *cursor, nc_cache_request *out,
                             uint64_t count);

/*
 * Cache simulator. It runs the slab's policy without bodies and size classes. Functions that return
 * uint32_t return 1 on success, and 0 for an invalid policy or if memory has run out.
 */
typedef struct nc_simulator nc_simulator;

typedef struct nc_simulator_totals {
    uint64_t requests;
    uint64_t misses;
    uint64_t missed_bytes;
    uint64_t fetch_time_us; /* of all requests */
    uint64_t waited_us;     /* the fetch time of the misses */
} nc_simulator_totals;

/* One decision of the actor; see eviction/exploration.zig. */
typedef struct nc_simulator_step {
    float features[16];
    float reward;
    uint32_t action;
    int32_t next;
} nc_simulator_step;

/* Returns NULL if memory has run out. */
nc_simulator *nc_simulator_create(uint64_t capacity_bytes);
void nc_simulator_destroy(nc_simulator *simulator);
uint32_t nc_simulator_set_policy(nc_simulator *simulator, const nc_policy *policy);
void nc_simulator_read_totals(const nc_simulator *simulator, nc_simulator_totals *out);
/* Replay requests. Unless `hits` is NULL, it receives 1 for each hit and 0 for each miss. */
uint32_t nc_simulator_run(nc_simulator *simulator, const nc_cache_request *requests, uint64_t count,
                          uint8_t *hits);
/*
 * Replay requests with sampled actions. `step_count` gives the capacity of `steps`, and receives
 * the number of recorded steps.
 */
uint32_t nc_simulator_explore(nc_simulator *simulator, const nc_cache_request *requests,
                              uint64_t count, uint64_t seed, nc_simulator_step *steps,
                              uint32_t *step_count);

/* ---------------------------------------------------------------- engine */

/* Request handle: thread, exchange index and generation. Stale handles are rejected. */
typedef uint64_t nc_request;

typedef struct nc_engine_options {
    uint32_t thread_count;           /* 1..64 */
    uint32_t connections_max;        /* total for all threads; excess ones get 503 */
    /*
     * Limit on requests whose response has not started, at most 16384. Excess requests get 503, as
     * do those of a client over its quota (shared/limits/in_flight_request_limit.zig).
     */
    uint32_t requests_in_flight_max;
    uint32_t request_line_bytes_max; /* 8192; beyond: 414 */
    uint32_t header_bytes_max;       /* 32768; beyond: 431 */
    uint32_t field_count_max;        /* 100; beyond: 431 */
    uint32_t header_timeout_ms;      /* from first byte to end of headers; beyond: 408 */
    uint32_t idle_timeout_ms;        /* between requests */
    uint32_t body_timeout_ms;        /* longest wait for request body bytes */
    uint32_t send_timeout_ms;        /* longest wait for the client to accept bytes */
    uint32_t access_ring_count;      /* access ring size, a power of two; 0: disabled */
    uint32_t access_text_bytes;      /* access log text buffer for all threads; 0: disabled */
    uint32_t client_bytes_per_s_min; /* minimum data rate over each timeout period; 0: none */
    uint32_t proxy_protocol;         /* 1: trusted proxies send a PROXY protocol header */
    uint32_t alt_svc_port;           /* HTTP/3 port advertised in Alt-Svc; 0: the bound port */
    uint32_t http3;                  /* 0: no UDP sockets and no Alt-Svc */
    uint64_t buffer_bytes_max;       /* for all connection buffers (engine/buffer_budget_enforcement.zig) */
    uint64_t socket_bytes_max;       /* for their part in the kernel's socket queues */
    /* Buffering on disk for slow clients (shared/limits/spill_space.zig). */
    const char *spill_directory;     /* copied; NULL: disabled */
    uint64_t spill_bytes_max;        /* for all files; 0: disabled */
    uint64_t spill_body_bytes_max;   /* for one file */
    uint64_t spill_files_max;
    uint64_t spill_free_bytes_min;   /* nothing is written if the file system has less free space */
} nc_engine_options;

/* Create an engine without listeners. */
nc_status nc_engine_create(nc_slab *slab, const nc_engine_options *options, nc_engine **out, int32_t *out_errno);
nc_status nc_engine_start(nc_engine *engine, int32_t *out_errno);
/*
 * Listen on a numeric address (SO_REUSEPORT, one socket per thread). Call before nc_engine_start, at
 * most 9 times. The first address is the primary one; if its port is 0, see nc_engine_port.
 *
 * `inherited` are nonblocking sockets that already listen on the address, at most one per thread.
 * The engine duplicates them. Other threads bind their own socket if they can, or else share these.
 */
nc_status nc_engine_listen(nc_engine *engine, const char *host, uint32_t port, const int32_t *inherited,
                           uint32_t count, int32_t *out_errno);
/* Write up to `count` listening sockets, and return their number. The engine owns them. */
uint32_t nc_engine_list_listeners(const nc_engine *engine, int32_t *out, uint32_t count);
uint32_t nc_engine_port(const nc_engine *engine);
/* Return a descriptor that is readable while events are queued. The engine owns it. */
int32_t nc_engine_event_fd(const nc_engine *engine);
/* Stop accepting, close idle connections, and finish the rest with "Connection: close". */
nc_status nc_engine_drain(nc_engine *engine);
/* Make a draining engine end its WebSockets, each with a Close frame after the current frame. */
void nc_engine_end_tunnels(nc_engine *engine);
/* Send a heartbeat probe to each thread. Returns the ID of one that missed the last `count`, or 0. */
int32_t nc_engine_probe_threads(nc_engine *engine, uint32_t count);
/*
 * Stop the threads without closing anything, and start them again. In between, the engine does not
 * use the slab or close descriptors, as nc_slab_detach requires.
 */
nc_status nc_engine_pause(nc_engine *engine);
nc_status nc_engine_resume(nc_engine *engine);
/* Open the UDP sockets, unless open, disabled or draining. Returns 0 or an errno. */
int32_t nc_engine_open_http3(nc_engine *engine);
/* Close the HTTP/3 connections and UDP sockets of a paused engine. */
nc_status nc_engine_close_http3(nc_engine *engine);
/* Close all connections, then stop and join the threads. Blocks: call without the GIL. */
nc_status nc_engine_stop(nc_engine *engine);
void nc_engine_destroy(nc_engine *engine); /* after stop */

enum { /* nc_event.kind */
    NC_EVENT_REQUEST = 1,  /* a request for Python to handle */
    NC_EVENT_BODY = 2,     /* request body bytes granted by nc_request_read */
    NC_EVENT_WRITABLE = 3, /* the write queue has drained to NC_WRITE_LOW_BYTES */
    NC_EVENT_CLOSED = 4,   /* request ended: status 0 finished, -1 disconnected or timed out */
    NC_EVENT_FETCH = 5,    /* origin-side event; status is an NC_FETCH_EVENT_* */
    NC_EVENT_REPORT = 6,   /* a message about a request, with its copy (fetch/messages) */
};
enum { /* nc_event.flags */
    NC_EVENT_LAST = 1u << 0,
    NC_EVENT_OBJECT_API = 1u << 1,    /* the request is for the object API (/cache/) */
    NC_EVENT_HAS_BODY = 1u << 2,      /* Content-Length above 0 or chunked */
    NC_EVENT_PEER_LOOPBACK = 1u << 5, /* the peer's address is 127.0.0.0/8 or ::1 */
    NC_EVENT_RELAYED = 1u << 7,       /* the peer is a trusted proxy */
    NC_EVENT_FROM_NODE = 1u << 11,    /* the request arrived on the peer port */
};
enum { NC_SCHEME_HTTP = 0, NC_SCHEME_HTTPS = 1 }; /* nc_event.scheme */
#define NC_WRITE_HIGH_BYTES 262144u
#define NC_WRITE_LOW_BYTES 65536u
#define NC_BODY_CHUNK_BYTES_MAX 65536u

typedef struct nc_header {   /* offsets into nc_event.data */
    uint32_t name_offset, name_length, value_offset, value_length;
} nc_header;

typedef struct nc_event {
    nc_request request;
    const uint8_t *data;      /* REQUEST: raw message head, then the key; BODY: the bytes */
    const nc_header *headers; /* REQUEST: in order, names as sent, values trimmed */
    uint64_t data_length;
    uint64_t content_length;  /* REQUEST: NC_LENGTH_UNKNOWN when chunked */
    uint64_t serial;          /* REQUEST: see nc_access */
    uint64_t hash[2];         /* hash of the cache key */
    uint32_t header_count;
    uint32_t method_offset, method_length;
    /* The target is in origin-form (absolute-form is converted), or "*" for OPTIONS *. */
    uint32_t target_offset, target_length;
    uint32_t authority_offset, authority_length; /* lowercase, no default port or userinfo */
    uint32_t key_offset, key_length;
    uint16_t kind;
    uint16_t flags;
    int16_t status;           /* CLOSED */
    uint8_t minor_version;    /* 0 or 1 */
    uint8_t peer_family;      /* 4 or 6 */
    uint8_t peer_address[16];
    uint16_t peer_port;
    uint8_t scheme;           /* NC_SCHEME_* that the client used */
    /*
     * The client is the peer, or the address forwarded by a trusted proxy
     * (proxy/client_identity.zig).
     */
    uint8_t client_family;
    uint8_t client_address[16];
    /* FETCH: its nc_fetch. */
    uint64_t fetch;
    /* Payload of FETCH and REPORT events, and of a refused REQUEST. */
    const uint8_t *payload;
    uint64_t payload_length;
} nc_event;

/*
 * Pop up to `count` events and return their number. Free each one with nc_event_free. Clears the
 * event descriptor when the queue becomes empty. Single consumer.
 */
uint32_t nc_engine_poll(nc_engine *engine, nc_event **out, uint32_t count);
void nc_event_free(nc_engine *engine, nc_event *event);

/* Cache status of a response, for access records and metrics. */
enum {
    NC_OUTCOME_HIT = 0, NC_OUTCOME_MISS = 1, NC_OUTCOME_REVALIDATED = 2, NC_OUTCOME_STALE = 3,
    NC_OUTCOME_COLLAPSED = 4, NC_OUTCOME_BYPASS = 5, NC_OUTCOME_ERROR = 6, NC_OUTCOME_OBJECT_API = 7,
    NC_OUTCOME_PREFETCHED = 8, NC_OUTCOME_COUNT = 9,
};

enum {
    NC_RESPONSE_CLOSE = 1, /* close the connection after the response */
    NC_RESPONSE_MORE = 2,  /* a write follows immediately; send it with the headers */
};

typedef struct nc_response {
    const uint8_t *headers; /* header lines with Age and Cache-Status; no framing or Connection */
    nc_object object;       /* if not 0, the body is [offset, offset + length) of this object */
    uint64_t offset;
    /* Body length. NC_LENGTH_UNKNOWN selects chunked encoding, or close-delimited for HTTP/1.0. */
    uint64_t length;
    uint32_t headers_length;
    uint16_t status;        /* 200..599 */
    uint8_t outcome;        /* NC_OUTCOME_* */
    uint8_t flags;          /* NC_RESPONSE_* */
} nc_response;

/*
 * The nc_request_* functions must all be called from one thread, that of Python's event loop.
 * NC_NOT_FOUND means that the client has disconnected, and is not an error.
 *
 * The engine adds Content-Length, Transfer-Encoding and Connection. It omits the body for HEAD, 204
 * and 304; `length` is then the Content-Length to send, or NC_LENGTH_UNKNOWN for none.
 */

/* Grant credit for `count` request body bytes. The first grant sends 100 Continue if expected. */
nc_status nc_request_read(nc_engine *engine, nc_request request, uint64_t count);
/*
 * Start the response. It is complete if it has no body, or if the body is a complete object, which
 * the engine pins and streams. Otherwise continue with nc_request_write and nc_request_finish.
 */
nc_status nc_request_respond(nc_engine *engine, nc_request request, const nc_response *response);
/*
 * Queue a copy of body bytes. The queue is unbounded: after NC_WRITE_HIGH_BYTES the caller must
 * wait for NC_EVENT_WRITABLE.
 */
nc_status nc_request_write(nc_engine *engine, nc_request request, const uint8_t *data, uint64_t length);
/*
 * Queue a range of a complete object without copying; the engine pins it. The bytes count toward
 * NC_WRITE_HIGH_BYTES.
 */
nc_status nc_request_write_object(nc_engine *engine, nc_request request, nc_object object, uint64_t offset, uint64_t length);
nc_status nc_request_finish(nc_engine *engine, nc_request request);
/* Abort the response, so that the client can tell that the body is incomplete. */
nc_status nc_request_abort(nc_engine *engine, nc_request request);
/*
 * Batch wake-ups. While deferred, the calling thread's commands do not wake engine threads; the
 * caller issues several and then calls nc_engine_wake once.
 */
void nc_engine_defer_wakes(nc_engine *engine, uint8_t is_deferred);
void nc_engine_wake(nc_engine *engine);

enum {
    NC_ACCESS_HEAD = 1,
    /*
     * A prefetch by the node's rules; client_hash names the visitor. With NC_OUTCOME_BYPASS and
     * status 200, a request for the rules: hash[0] is the page's, and hash[1] the client's. With
     * status 307, an image preload: hash[0] is the image's, and hash[1] is its size in bytes.
     */
    NC_ACCESS_SPECULATIVE = 2,
    NC_ACCESS_PAGE_VIEW = 4,   /* anonymous GET for an HTML page; no prefetch */
    NC_ACCESS_OPEN = 8,    /* site GET without Authorization or signature; no bot or prefetch */
    NC_ACCESS_COOKIE = 16, /* the request has a session cookie */
    NC_ACCESS_BOT = 32,    /* User-Agent is missing or identifies a bot */
    NC_ACCESS_SYNTHETIC = 64, /* a site rule responded; hash[1] is the index of its reason */
    NC_ACCESS_ABORTED = 128,  /* the response is incomplete; status 499 if it had not started */
};

typedef struct nc_access {   /* access record: 64 bytes per request, however it ended */
    uint64_t time_us;     /* wall clock at the end of the response */
    uint64_t hash[2];     /* hash of the cache key */
    uint64_t client_hash; /* keyed SipHash-64 of the client address (IPv6: /64) */
    uint64_t body_bytes;  /* sent */
    nc_object object;     /* 0: none */
    uint32_t duration_us; /* from end of request headers to last byte passed to the kernel */
    uint16_t status;
    uint8_t outcome;
    uint8_t flags;        /* NC_ACCESS_* */
    /*
     * Serial of the matching nc_access_text. 0: the request was rejected before it was parsed.
     * NC_SERIAL_UNLOGGED: there is no text record.
     */
    uint64_t serial;
} nc_access;
#define NC_SERIAL_UNLOGGED UINT64_MAX

/*
 * Pop up to `count` access records and return their number. Single consumer. Producers never block:
 * when a ring is full, records are dropped and counted. After a call that returns 0, the next
 * record makes the event descriptor readable, unless it is added during that call.
 */
uint32_t nc_engine_poll_access(nc_engine *engine, nc_access *out, uint32_t count);

/*
 * Request text for the access log, written when the request headers have been parsed.
 *
 * The struct is followed by the method, target, authority, Referer and User-Agent, each truncated
 * if long, and then by "name:value\n" lines for common content negotiation headers.
 */
typedef struct nc_access_text {
    uint64_t serial;
    uint64_t received_us; /* wall clock */
    uint32_t length;      /* record size including texts; records are not padded */
    uint16_t target_length, authority_length, referer_length, agent_length;
    /* minor_version is 0 or 1 for HTTP/1.x, 2 for HTTP/2 and 3 for HTTP/3. */
    uint8_t method_length, minor_version, client_family, kind;
    uint8_t client_address[16];
} nc_access_text;

/*
 * Pop complete JSON lines of the access log's live tail, up to `capacity` bytes, and return their
 * size. The line {"lost":N} counts those that were not polled in time.
 */
uint64_t nc_engine_poll_access_tail(nc_engine *engine, uint8_t *out, uint64_t capacity);

enum { /* the records of the request history; there are none if access_text_bytes is 0 */
    /*
     * nc_access_text without serial, protocol and Referer. Its last text describes the response:
     * "SCHEME WEIGHT STATUS OUTCOME REASON\0CAUSES\0HEADER LINES" (shared/request_history.zig).
     */
    NC_HISTORY_SAMPLES,
    /* `DurationCount` in shared/request_history.zig. */
    NC_HISTORY_DURATIONS,
};

/* Pop complete records, up to `capacity` bytes, and return their size. Single consumer. */
uint64_t nc_engine_poll_history(nc_engine *engine, uint32_t part, uint8_t *out, uint64_t capacity);

/*
 * Replace the site table (`Description` in rules/site_table.zig). Until the first call, no host has a site.
 * A malformed table returns NC_INVALID and leaves the old one active. Call from one thread only.
 */
nc_status nc_engine_set_sites(nc_engine *engine, const uint8_t *table, uint64_t length);

/*
 * One site's rules and cache key settings, for requests that the engine does not serve: `ctl explain`,
 * dry runs, prefetches and peer requests. `bytes` is a `Description` of engine/rules_abi.zig. A site
 * is immutable, so any thread may pass it to the functions of interface/site_functions.zig.
 */
typedef struct nc_site nc_site;
nc_status nc_site_create(const uint8_t *bytes, uint64_t length, nc_site **out);
void nc_site_destroy(nc_site *site);

/* A MaxMind DB with country data. It is immutable, so any thread may use it. */
typedef struct nc_geo_database nc_geo_database;
/* A network whose addresses have the same location. An unknown code is zero. */
typedef struct {
    uint8_t country[2];
    uint8_t continent[2];
    uint8_t prefix_bits;
} nc_geo_network;
/* Copy and check a file. Fails if it is malformed or has only other data, such as AS numbers. */
nc_status nc_geo_database_create(const uint8_t *file, uint64_t length, nc_geo_database **out);
void nc_geo_database_destroy(nc_geo_database *database);
/* Find the network of an address. Fails unless `length` is 4 or 16. */
nc_status nc_geo_database_find(const nc_geo_database *database, const uint8_t *address,
                               uint64_t length, nc_geo_network *out);

/* Return NC_OK if every thread uses the newest site table, else NC_WRONG_STATE. */
nc_status nc_engine_sites_settled(nc_engine *engine);

#define NC_DURATION_BUCKETS 24 /* bucket i counts durations below 2^i microseconds */

typedef struct nc_engine_stats {
    uint64_t connections_accepted, connections_open, connections_refused;
    uint64_t requests;        /* valid requests */
    uint64_t hits_native;     /* served without Python, including 206 and 304 */
    uint64_t hits_not_modified, hits_partial;
    uint64_t slow_path;       /* served by Python, or waited for its decision */
    uint64_t shed;            /* rejected with 503 because a limit was reached */
    uint64_t bytes_received, bytes_sent;
    uint64_t rejected_400, rejected_408, rejected_414, rejected_431, rejected_501, rejected_505;
    uint64_t timeouts_idle, timeouts_send, timeouts_body;
    uint64_t access_recorded, access_dropped, text_dropped;
    uint64_t requests_in_flight;
    uint64_t outcomes[NC_OUTCOME_COUNT];
    uint64_t status_class[6]; /* [1] 1xx ... [5] 5xx */
    uint64_t hit_duration[NC_DURATION_BUCKETS]; /* native hits */
    uint64_t hit_duration_sum_us;
    uint64_t other_duration[NC_DURATION_BUCKETS]; /* all other responses */
    uint64_t other_duration_sum_us;
    uint64_t buffer_bytes;    /* part of buffer_bytes_max in use, as last measured */
    uint64_t buffer_pressure; /* 1 while windows and read-ahead are reduced */
    uint64_t buffer_drops;    /* connections closed to stay within buffer_bytes_max */
    uint64_t requests_aborted; /* requests that ended without a complete response */
    uint64_t auth_allowed; /* requests that an authentication server has allowed */
    uint64_t auth_denied; /* requests that an authentication server has denied */
    uint64_t auth_errors; /* requests rejected because an authentication server failed */
    uint64_t challenges_issued; /* proof-of-work puzzles sent to clients */
    uint64_t challenge_passes_accepted; /* requests with a valid proof-of-work pass */
    uint64_t challenge_passes_rejected; /* requests with a forged or expired pass */
    uint64_t tunnels_open;    /* WebSocket connections */
    uint64_t tunnels_joined;
    uint64_t tunnels_dropped; /* closed to give their slot to another client */
    uint64_t spill_bytes;     /* part of spill_bytes_max that is reserved */
    uint64_t spill_errors;    /* failed operations on the files of buffered bodies */
} nc_engine_stats;

void nc_engine_read_stats(nc_engine *engine, nc_engine_stats *out);

/*
 * Counters of finished responses for one site. The site table assigns the rows; row 0 counts
 * requests that match no site.
 */
typedef struct nc_site_counts {
    uint64_t requests, body_bytes, hits, lookups;
    uint64_t status_class[4]; /* [0] 2xx ... [3] 5xx */
    uint64_t duration_sum_us;
    uint64_t duration[7];     /* bucket i: below 4^i ms; the last bucket: all others */
    uint64_t page_views[2][2]; /* [0] people, [1] crawlers; of each, [0] all, [1] without a wait */
} nc_site_counts;

/* Read the first `count` rows, each summed over all threads. */
void nc_engine_read_site_counts(nc_engine *engine, nc_site_counts *out, uint32_t count);

/* ---------------------------------- origins (call only from the event loop's thread) */

typedef struct nc_origin nc_origin;         /* an origin or a peer; freed with its engine */
/* ID of one origin request: (thread number << 56) | a never-used number below 2^48. */
typedef uint64_t nc_fetch;

typedef struct nc_origin_options {
    uint32_t connections_max, idle_max;
    uint32_t retries_max;                     /* retries on pooled connections that were dead */
    uint32_t head_bytes_max, field_count_max; /* limits on response headers */
    uint32_t first_byte_ms, between_bytes_ms, idle_ms;
    uint32_t total_ms, life_ms;               /* limits per exchange and connection; 0: none */
    /* Longest idle time of a connection that is reused for a request that cannot be retried. */
    uint32_t fresh_ms;
    uint32_t is_lenient;                      /* see http/response_parser.zig */
    uint32_t connect_ms, is_tls;
    uint32_t is_peer;                         /* each new connection causes a VERIFY event */
    uint32_t has_configured_limit;            /* aborted requests keep their connection slots */
} nc_origin_options;

typedef struct nc_origin_stats {
    uint64_t connections_open, connections_idle, connects, reused, retries;
    uint64_t retries_refused;     /* because the retry budget was exhausted */
    uint64_t failovers;           /* requests sent here after another origin failed */
    uint64_t bucket_fallbacks;    /* responses from a bucket's fallback document */
    uint64_t bucket_rejections;   /* requests that were not sent to a bucket */
    uint64_t breaker_opens;
    uint64_t unsolicited;         /* idle connections on which the origin sent data */
    uint64_t connections_preempted; /* connections preempted from slow clients while others waited */
    uint64_t bytes_sent, bytes_received;
    uint64_t miss_requests; /* requests sent for misses and background fetches */
    uint64_t background_requests; /* of these, the background fetches of this node or a peer */
    uint64_t client_responses; /* client requests that were answered from this origin */
    uint64_t first_byte_sum_us, status_class[6], first_byte[27]; /* bucket i: below 2^i microseconds */
} nc_origin_stats;

nc_origin *nc_origin_create(nc_engine *engine, const nc_origin_options *options); /* NULL: no memory */
/*
 * Set the PEM files for new TLS handshakes. NULL selects the system CAs, or no client certificate.
 * `name` is the name to verify the server's certificate against; NULL accepts any name.
 * Returns NC_INVALID if a file cannot be used.
 */
nc_status nc_origin_secure(nc_origin *origin, const char *ca_file, const char *certificate, const char *key, const char *name);
enum { NC_ADDRESS_BYTES = 110, NC_ADDRESSES_MAX = 8 };
/*
 * Set the socket addresses for new connections, each padded with zeros to NC_ADDRESS_BYTES. Those
 * beyond NC_ADDRESSES_MAX are ignored. After `ttl_ms` (UINT64_MAX: never), the next new connection
 * causes a RESOLVE event.
 */
void nc_origin_publish(nc_origin *origin, const char *addresses, uint64_t length, uint64_t ttl_ms);
/*
 * Set the quota of direct connection slots to `count`, and return the number in use. `is_scarce`
 * means that requests of clients are waiting for a connection.
 */
uint32_t nc_origin_allow(nc_origin *origin, uint32_t count, uint8_t is_scarce);
/* Change `connections_max` and `has_configured_limit`. Slots that are in use are not revoked. */
void nc_origin_set_limit(nc_origin *origin, uint32_t connections_max, uint8_t is_configured);
/* Close the origin's idle connections and stop pooling. */
void nc_origin_close(nc_engine *engine, nc_origin *origin);
/* Make the origin an S3 bucket, or update it. `bytes` is a `Bucket` of upstream/s3.zig. */
nc_status nc_origin_use_bucket(nc_origin *origin, const uint8_t *bytes, uint64_t length);
void nc_origin_read_stats(const nc_origin *origin, nc_origin_stats *out);

/* The origins of a site or route (upstream/origin_set.zig); freed with its engine. */
typedef struct nc_origin_set nc_origin_set;

enum { NC_MEMBERS_MAX = 64 };
enum { NC_BALANCE_ROUND_ROBIN, NC_BALANCE_LEAST_CONNECTIONS, NC_BALANCE_CONSISTENT_HASH };
enum { NC_BREAKER_CLOSED, NC_BREAKER_OPEN, NC_BREAKER_HALF_OPEN };
enum { NC_HEALTH_UP, NC_HEALTH_DOWN, NC_HEALTH_HUNG };
enum { /* the outcome of an attempt */
    NC_ATTEMPT_RESPONSE,
    NC_ATTEMPT_CONNECT_FAILED,
    NC_ATTEMPT_CONNECT_TIMEOUT,
    NC_ATTEMPT_UNACKNOWLEDGED, /* the origin's host sent no TCP ACK for the request */
    NC_ATTEMPT_CLOSED,         /* before the first byte of a response */
    NC_ATTEMPT_TIMEOUT,
    NC_ATTEMPT_INVALID,        /* malformed or incomplete response headers */
    NC_ATTEMPT_CANCELLED,      /* for a reason that says nothing about the origin */
};

typedef struct nc_origin_set_options {
    uint32_t retries_max, retry_budget_percent;
    uint32_t breaker_failures, breaker_open_ms; /* 0 failures: no circuit breaker */
    uint8_t method;                             /* NC_BALANCE_* */
    uint8_t is_failure_status[600];
} nc_origin_set_options;

typedef struct nc_member_options {
    nc_origin *origin;
    const char *url, *authority;
    uint32_t weight;
    uint8_t tier, keeps_host, is_shield;
} nc_member_options;

typedef struct nc_member_state {
    uint64_t until_ms;      /* when the breaker allows a trial; 0 if it is closed */
    uint32_t failure_count; /* consecutive failures */
    uint32_t backoff;       /* the wait as a multiple of breaker_open_ms; 0 if it is closed */
    uint32_t trip_count; /* how often the breaker went from closed to open */
    uint8_t breaker;     /* NC_BREAKER_* */
    uint8_t allows_request;
} nc_member_state;

/* Copies its arguments. `count` is at most NC_MEMBERS_MAX. Returns NULL if out of memory. */
nc_origin_set *nc_origin_set_create(nc_engine *engine, const nc_origin_set_options *options, const nc_member_options *members, uint32_t count);
void nc_member_set_health(nc_origin_set *set, uint32_t index, uint8_t health, uint64_t now_ms);
void nc_member_read_state(nc_origin_set *set, uint32_t index, uint64_t now_ms, nc_member_state *out);
/* Continue from the nc_member_state of an earlier breaker, which had `wait_ms` left to wait. */
void nc_member_restore_breaker(nc_origin_set *set, uint32_t index, uint32_t failure_count, uint32_t backoff, uint64_t wait_ms, uint64_t now_ms);
/* Make the load balancer count the requests of two origins together. `origin` must be unused. */
void nc_origin_share_load(nc_origin *origin, const nc_origin *other);
/* Return the number of failures that a RETRIED event stands for, and enable the next event. */
uint32_t nc_member_take_unreported(nc_origin_set *set, uint32_t index, uint8_t outcome);

enum { /* commands for nc_fetch_command; a finished fetch ignores them */
    /* pointer: the origin; data: a GET or HEAD request, or nothing to only connect */
    NC_FETCH_COMMAND_BEGIN,
    NC_FETCH_COMMAND_PROCEED,          /* positive reply; number 0: to RESOLVE, 1: to VERIFY */
    NC_FETCH_COMMAND_CONNECT_FAILED,   /* negative reply to either; number 1: timeout */
    NC_FETCH_COMMAND_READ,             /* number: body bytes consumed, at least 64 per event */
    NC_FETCH_COMMAND_CLOSE,
};
nc_status nc_fetch_command(nc_engine *engine, nc_fetch fetch, uint32_t command, uint64_t number, void *pointer, const uint8_t *data, uint64_t length);

enum { /* nc_event.status of a FETCH event; "number" below is nc_event.serial */
    NC_FETCH_EVENT_RESOLVE,    /* number: an origin whose addresses are missing or expired */
    NC_FETCH_EVENT_VERIFY,     /* number: a peer; payload: its certificate in DER, if any */
    /* number: the status; payload: the header lines; content_length; and the members of BODY. */
    NC_FETCH_EVENT_HEAD,
    NC_FETCH_EVENT_BODY,       /* data: body bytes; NC_EVENT_LAST ends the fetch */
    /*
     * Ends the fetch. number: NC_FAILURE_*; payload: the parse or TLS error; content_length: bytes
     * received; data: one byte each for NC_ATTEMPT_* and the errno of a failed connect.
     */
    NC_FETCH_EVENT_FAILED,
    /*
     * A body that the engine was streaming has failed or was not stored. payload: the primary key,
     * if it was a cache fill; data: the name of the fetch's failure, if any.
     */
    NC_FETCH_EVENT_BODY_ABORTED,
    /* A background fetch has ended. number: its ID; payload: `Result` of fetch/state/background.zig */
    NC_FETCH_EVENT_BACKGROUND_ENDED,
    NC_FETCH_EVENT_SLOT_FREED, /* number: a scarce origin whose fetch ended */
    /*
     * A miss retried a failure. number: the origin set; payload: as for FAILED; data: one
     * byte each for NC_ATTEMPT_*, errno, NC_FAILURE_* and the member's index.
     */
    NC_FETCH_EVENT_RETRIED,
};
enum {
    NC_FAILURE_CONNECT_FAILED, NC_FAILURE_CLOSED, NC_FAILURE_PROTOCOL, NC_FAILURE_SEND_TIMEOUT,
    NC_FAILURE_HEAD_TIMEOUT, NC_FAILURE_BODY_TIMEOUT, NC_FAILURE_TOTAL_TIMEOUT,
    NC_FAILURE_CONNECT_TIMEOUT, NC_FAILURE_UNACKNOWLEDGED, NC_FAILURE_TLS_FAILED, NC_FAILURE_TLS_UNTRUSTED,
    NC_FAILURE_BUCKET,
};

#define NC_DIRECTORY_COUNTER_COUNT 4194304u

/*
 * Table of the engine functions. Only one extension module links the library; the others call it
 * through this table.
 */
typedef struct nc_engine_api {
    nc_status (*create)(nc_slab *, const nc_engine_options *, nc_engine **, int32_t *);
    nc_status (*start)(nc_engine *, int32_t *);
    uint32_t (*port)(const nc_engine *);
    int32_t (*event_fd)(const nc_engine *);
    nc_status (*drain)(nc_engine *);
    uint32_t (*list_listeners)(const nc_engine *, int32_t *, uint32_t);
    nc_status (*pause)(nc_engine *);
    nc_status (*resume)(nc_engine *);
    int32_t (*open_http3)(nc_engine *);
    nc_status (*close_http3)(nc_engine *);
    void (*end_tunnels)(nc_engine *);
    int32_t (*probe_threads)(nc_engine *, uint32_t);
    nc_status (*stop)(nc_engine *);
    void (*destroy)(nc_engine *);
    uint32_t (*poll)(nc_engine *, nc_event **, uint32_t);
    void (*event_free)(nc_engine *, nc_event *);
    nc_status (*read)(nc_engine *, nc_request, uint64_t);
    nc_status (*respond)(nc_engine *, nc_request, const nc_response *);
    nc_status (*write)(nc_engine *, nc_request, const uint8_t *, uint64_t);
    nc_status (*finish)(nc_engine *, nc_request);
    nc_status (*abort)(nc_engine *, nc_request);
    uint32_t (*poll_access)(nc_engine *, nc_access *, uint32_t);
    void (*read_stats)(nc_engine *, nc_engine_stats *);
    uint64_t (*poll_access_tail)(nc_engine *, uint8_t *, uint64_t);
    uint64_t (*poll_history)(nc_engine *, uint32_t, uint8_t *, uint64_t);
    nc_status (*set_sites)(nc_engine *, const uint8_t *, uint64_t);
    nc_status (*sites_settled)(nc_engine *);
    nc_status (*write_object)(nc_engine *, nc_request, nc_object, uint64_t, uint64_t);
    void (*defer_wakes)(nc_engine *, uint8_t);
    void (*wake)(nc_engine *);
    nc_status (*listen)(nc_engine *, const char *, uint32_t, const int32_t *, uint32_t, int32_t *);
    nc_origin *(*origin_create)(nc_engine *, const nc_origin_options *);
    nc_status (*origin_secure)(nc_origin *, const char *, const char *, const char *, const char *);
    uint32_t (*origin_allow)(nc_origin *, uint32_t, uint8_t);
    void (*origin_close)(nc_engine *, nc_origin *);
    nc_status (*origin_use_bucket)(nc_origin *, const uint8_t *, uint64_t);
    void (*origin_read_stats)(const nc_origin *, nc_origin_stats *);
    nc_origin_set *(*origin_set_create)(nc_engine *, const nc_origin_set_options *, const nc_member_options *, uint32_t);
    void (*member_set_health)(nc_origin_set *, uint32_t, uint8_t, uint64_t);
    void (*member_read_state)(nc_origin_set *, uint32_t, uint64_t, nc_member_state *);
    void (*member_restore_breaker)(nc_origin_set *, uint32_t, uint32_t, uint32_t, uint64_t, uint64_t);
    void (*origin_share_load)(nc_origin *, const nc_origin *);
    void (*origin_set_limit)(nc_origin *, uint32_t, uint8_t);
    uint32_t (*member_take_unreported)(nc_origin_set *, uint32_t, uint8_t);
    void (*origin_publish)(nc_origin *, const char *, uint64_t, uint64_t);
    nc_status (*fetch_command)(nc_engine *, nc_fetch, uint32_t, uint64_t, void *, const uint8_t *, uint64_t);
    void (*read_site_counts)(nc_engine *, nc_site_counts *, uint32_t);
} nc_engine_api;

const nc_engine_api *nc_engine_get_api(void);

#endif
