/* neurocache.h: the C ABI of the native library (slab and edge engine).
 *
 * Owns: every type and function that crosses between Zig and Cython. Written by hand; a C file with
 * static asserts (zig/test/abi_check.c) and nc_abi_version() keep both sides honest.
 * Never: C++ or Python types, structures by value, callbacks into Python.
 *
 * Rules. Names are nc_<object>_<verb>. Every fallible call gives an nc_status, results leave through
 * out-pointers. Times in headers of objects are seconds of the wall clock (Unix, uint32, good until
 * 2106); deadlines are milliseconds. Unless a function says otherwise it may be called from any thread.
 */
#ifndef NEUROCACHE_H
#define NEUROCACHE_H

#include <stddef.h>
#include <stdint.h>

#define NC_ABI_VERSION 10u

uint32_t nc_abi_version(void);

/* CRC-32C of bytes, going on from value, the CRC-32C of what came before (0: nothing). */
uint32_t nc_crc32c(uint32_t value, const uint8_t *bytes, uint64_t length);

typedef int32_t nc_status;
enum {
    NC_OK = 0,
    NC_NOT_FOUND = -1,    /* no such object, or no such request any more (the client left) */
    NC_NO_SPACE = -2,     /* nothing could be evicted: every byte is pinned or filling */
    NC_TOO_LARGE = -3,    /* larger than object_bytes_max, or than the length promised at nc_fill_begin */
    NC_INVALID = -4,      /* an argument is outside its documented range */
    NC_BUSY = -5,         /* still pinned or in use; try again later */
    NC_WRONG_STATE = -6,  /* e.g. publish of an aborted fill, answer to an answered request */
    NC_SYSTEM = -7,       /* a system call failed: see the errno out-parameter */
    NC_NO_MEMORY = -8,    /* malloc or mmap failed */
    NC_INCOMPLETE = -9,   /* publish with fewer body bytes than promised */
    NC_FULL = -10,        /* a bounded queue is full */
    NC_CORRUPT = -11,     /* the bytes are not those that were written; the object is not served again */
    NC_WOULD_WAIT = -12,  /* may_wait was 0, and the call needs the disk, or readers to leave: again, on a thread that may */
};

/* ------------------------------------------------------------------ slab */

typedef struct nc_slab nc_slab;

/* An object: low 32 bits name the slot (arena offset / 64), high 32 bits its generation.
 * A handle whose generation has passed is refused with NC_NOT_FOUND, never misread. 0 is no object. */
typedef uint64_t nc_object;

#define NC_PAGE_BYTES (1u << 20)
#define NC_ARENA_BYTES_MAX (256ull << 30)
#define NC_KEY_BYTES_MAX 16384u
#define NC_PART_BYTES_MAX 65535u /* of fields, fields_304 and meta each; beyond: NC_TOO_LARGE */
#define NC_LENGTH_UNKNOWN UINT64_MAX
#define NC_TIME_NEVER UINT32_MAX

typedef struct nc_slab_options {
    const char *path;          /* arena file, created when missing, attached otherwise; NULL: anonymous memory */
    uint64_t arena_bytes;      /* rounded down to whole pages; at least 8 pages */
    uint64_t object_bytes_max; /* largest body; 0: a quarter of the arena */
    uint64_t hash_key[2];      /* SipHash-128 key of a new arena; an attached one keeps its own */
    uint32_t reader_count_max; /* epoch slots; 0: 64 */
    uint32_t fail_allocation;  /* tests: the n-th internal allocation fails; 0: never */
    uint64_t scrub_bytes_per_s; /* rate at which stored objects are checked in the background; 0: never */
    uint64_t memory_bytes;     /* of a file: how much of it may be in memory, at least 8 pages; 0: all. Heads always are */
} nc_slab_options;

/* Attaches the file of an earlier process: its objects appear while a scan in threads of the library goes on,
 * and the slab serves from the first moment. A file of another size, schema or layout is emptied. */
nc_status nc_slab_open(const nc_slab_options *options, nc_slab **out, int32_t *out_errno);
/* NC_BUSY while an object is pinned, a fill is open or a reader is registered. Writes the arena to its file. */
nc_status nc_slab_close(nc_slab *slab);

/* What the file was when it was opened. The first two: there was nothing, or all of it is taken over. */
enum {
    NC_ATTACH_NONE = 0,
    NC_ATTACH_CLEAN = 1,
    NC_ATTACH_KILLED = 2,       /* the process died, its memory did not: whole headers are taken over */
    NC_ATTACH_CRASHED = 3,      /* the machine died: a body is checked before it is served */
    NC_ATTACH_OTHER_SCHEMA = 4, /* from here on: the file was emptied */
    NC_ATTACH_OTHER_LAYOUT = 5,
    NC_ATTACH_OTHER_SIZE = 6,
    NC_ATTACH_DAMAGED = 7,
    NC_ATTACH_CLOCK_BACK = 8,   /* expired objects would be fresh again */
    NC_ATTACH_GAVE_UP = 9,      /* processes ended while they read it, five times in a row */
};

typedef struct nc_attachment {
    uint64_t objects;       /* taken over so far */
    uint64_t bytes;         /* of their bodies */
    uint64_t torn;          /* headers that were not whole */
    uint64_t superseded;    /* whole, but removed or replaced before, or newer ones were there */
    uint64_t duration_us;   /* of the scan, so far */
    uint32_t previous;      /* NC_ATTACH_* */
    uint32_t is_scanning;
} nc_attachment;

void nc_slab_read_attachment(nc_slab *slab, nc_attachment *out);

/* Object flags: what the edge engine may do with the object by itself. */
enum {
    NC_OBJECT_NEEDS_PYTHON = 1u << 0,    /* never answered natively (a Vary marker, must-revalidate oddities) */
    NC_OBJECT_AUTHORIZED_OK = 1u << 1,   /* may answer requests with Authorization (RFC 9111 section 3.5) */
    NC_OBJECT_BODILESS = 1u << 2,        /* status carries no body (204, 304) */
    NC_OBJECT_PREFETCHED = 1u << 3,      /* stored by prediction, not yet used; cleared by the first hit */
    NC_OBJECT_VARIANTS = 1u << 4,        /* a Vary marker; body: "1 ", nonce, blank, names joined by commas */
    NC_OBJECT_TAGGED = 1u << 6,          /* the meta ends with tags, see nc_purge_rules */
    NC_OBJECT_SOFT_PURGED = 1u << 5,     /* made stale by a soft purge, and not confirmed since */
    NC_OBJECT_ANY_COOKIE = 1u << 7,      /* may answer requests with a cookie that may mean a person */
};

typedef struct nc_fill_spec {
    const uint8_t *key;         /* full cache key, 1..NC_KEY_BYTES_MAX bytes */
    const uint8_t *fields;      /* response field lines "Name: value\r\n"..., without framing, Age, Cache-Status, Connection */
    const uint8_t *fields_304;  /* the subset sent with 304 (RFC 9110 section 15.4.5) */
    const uint8_t *meta;        /* opaque to the library; msgpack of neuro.storage */
    uint64_t body_length;       /* bytes, or NC_LENGTH_UNKNOWN */
    uint32_t key_length;
    uint32_t fields_length;
    uint32_t fields_304_length;
    uint32_t meta_length;
    uint32_t etag_offset;       /* the entity-tag (quotes and W/ included) inside fields; etag_length 0: none */
    uint32_t etag_length;
    uint32_t last_modified;     /* wall seconds; 0: none */
    uint32_t born;              /* wall seconds at which Age was 0 */
    uint32_t expires;           /* wall seconds from which the object is stale; NC_TIME_NEVER: fresh for ever */
    uint32_t stale_while_revalidate_s;
    uint32_t stale_if_error_s;
    uint32_t flags;             /* NC_OBJECT_* */
    uint16_t status;            /* 100..599 */
} nc_fill_spec;

/* A FILLING object, pinned by its filler until publish or abort. It is not in the index before publish.
 * May evict. The strings are copied. */
nc_status nc_fill_begin(nc_slab *slab, const nc_fill_spec *spec, int32_t may_wait, nc_object *out);
/* Adds bytes to the body; followers may read them. *out_count: how many, also where it fails. NC_NO_SPACE also when the
 * disk refuses. Another thread may abort the fill during this call and nc_fill_compact, if the caller has a pin of its own. */
nc_status nc_fill_write(nc_slab *slab, nc_object fill, const uint8_t *bytes, uint64_t length, int32_t may_wait,
                        uint64_t *out_count);
/* Instead of nc_fill_write, for a thread that may wait: room for the next body bytes in the mapping.
 * *out_length is 1 or more, and may be less than what is still missing. */
nc_status nc_fill_buffer(nc_slab *slab, nc_object fill, uint8_t **out, uint64_t *out_length);
/* count bytes of the buffer are written; followers may read them. Sequence: buffer, write, advance. */
nc_status nc_fill_advance(nc_slab *slab, nc_object fill, uint64_t count);
/* When a body of unknown length has ended: *out is a copy in slots that fit, a fill that is published with this one or
 * aborted; 0: that is not worth it, or there is no room. NC_CORRUPT: the fill must be aborted. */
nc_status nc_fill_compact(nc_slab *slab, nc_object fill, int32_t may_wait, nc_object *out);
/* LIVE and in the index, replacing an older object of the same key; never waits. *out is the stored object, and the
 * filler's pin, now on *out, remains the caller's (nc_object_unpin). *out is copy unless that is 0: then fill is complete
 * and readable for those who pinned it before, but nobody else finds it. Followers are notified with the handle of fill. */
nc_status nc_fill_publish(nc_slab *slab, nc_object fill, nc_object copy, nc_object *out);
/* Complete for those who follow it, but never in the index: used when a response turns out not storable. */
nc_status nc_fill_complete_unindexed(nc_slab *slab, nc_object fill);
/* DEAD: followers see a failed body. Drops the filler's pin. */
nc_status nc_fill_abort(nc_slab *slab, nc_object fill);

typedef struct nc_object_info {
    const uint8_t *key;
    const uint8_t *fields;
    const uint8_t *fields_304;
    const uint8_t *meta;
    uint64_t body_length;       /* NC_LENGTH_UNKNOWN while filling without a promise */
    uint64_t filled;            /* body bytes readable now */
    uint32_t key_length;
    uint32_t fields_length;
    uint32_t fields_304_length;
    uint32_t meta_length;
    uint32_t etag_offset;
    uint32_t etag_length;
    uint32_t last_modified;
    uint32_t born;
    uint32_t expires;
    uint32_t stale_while_revalidate_s;
    uint32_t stale_if_error_s;
    uint32_t flags;
    uint32_t state;             /* NC_STATE_* */
    uint32_t pins;
    uint16_t status;
} nc_object_info;

/* DEAD: an aborted fill. An object that was evicted, replaced or deleted while pinned stays LIVE for those
 * who hold it: its bytes are whole. */
enum { NC_STATE_FREE = 0, NC_STATE_FILLING = 1, NC_STATE_LIVE = 2, NC_STATE_DEAD = 3 };

/* Finds the LIVE object of a key and pins it; the caller owes one nc_object_unpin. Counts as an access
 * (visited bit) when touch is not 0. */
nc_status nc_object_acquire(nc_slab *slab, const uint8_t *key, uint64_t key_length, int32_t touch, nc_object *out);
/* A further pin on an object that the caller has pinned already. */
nc_status nc_object_pin(nc_slab *slab, nc_object object);
nc_status nc_object_unpin(nc_slab *slab, nc_object object);
/* The caller holds a pin. Pointers stay good for as long as the pin. */
nc_status nc_object_describe(nc_slab *slab, nc_object object, nc_object_info *out);
/* The longest contiguous run of readable body bytes at offset; *out_length 0 at the end of what is filled.
 * NC_CORRUPT: the body was in doubt since a machine crash, and is not what was written. */
nc_status nc_object_chunk(nc_slab *slab, nc_object object, uint64_t offset, const uint8_t **out, uint64_t *out_length);
/* These bytes of the body, as far as it is filled, are in memory and not in doubt: to read them waits for nothing.
 * NC_CORRUPT: the body is not what was written, or the disk cannot read it. */
nc_status nc_object_load(nc_slab *slab, nc_object object, uint64_t offset, uint64_t length, int32_t may_wait);
/* New freshness after a 304 whose field lines did not change. Shorter freshness is durable after nc_slab_flush. */
nc_status nc_object_refresh(nc_slab *slab, nc_object object, uint32_t born, uint32_t expires,
                            uint32_t stale_while_revalidate_s, uint32_t stale_if_error_s);
/* Sets NC_OBJECT_PREFETCHED of a LIVE object: it was renewed before anybody asked. */
nc_status nc_object_set_prefetched(nc_slab *slab, nc_object object);
/* Removes a key from the index; bytes in flight are finished. NC_NOT_FOUND when there is none. After the next
 * nc_slab_flush no object of the key that was stored before comes back, whatever happens to the machine. */
nc_status nc_object_delete(nc_slab *slab, const uint8_t *key, uint64_t key_length);
/* The same for all objects of its key but this one, which the caller has pinned. Without it an object that was
 * replaced is durably gone about 0.2 s later. */
nc_status nc_object_confirm(nc_slab *slab, nc_object object);
/* Removals so far are durable. Blocks for a write to the disk; callers at the same time share one.
 * NC_SYSTEM: the disk refused, and nothing may be acknowledged. */
nc_status nc_slab_flush(nc_slab *slab);
/* Walks LIVE objects in slot order: gives the first at or after *cursor, pinned, and moves the cursor past
 * it; NC_NOT_FOUND at the end. Objects stored or removed meanwhile may or may not be seen. */
nc_status nc_slab_scan(nc_slab *slab, uint64_t *cursor, nc_object *out);
/* Purges. An object is struck by a rule when the rule's text fits it and its generation is not above the
 * rule's. Kinds: the whole primary key (that of a variant `vary:...` is its end), the start of it, a tag. The
 * tags of an object with NC_OBJECT_TAGGED end its meta: each with a NUL behind it, then their length as 16 bits,
 * little endian. */
typedef struct nc_purge_rule {
    uint32_t offset; /* of its text, 1 byte or more, in nc_purge_rules.text */
    uint32_t length;
    uint32_t parent; /* of a prefix: position of the longest other prefix it begins with, counted from 1; 0: none */
    uint32_t hard;   /* objects up to this generation are taken out; 0: none */
    uint32_t soft;   /* objects up to this generation are made stale; 0: none */
} nc_purge_rule;

typedef struct nc_purge_rules {
    const uint8_t *text;
    const nc_purge_rule *rules; /* keys, then prefixes, then tags; of each kind sorted by the bytes of their texts, no two alike */
    uint64_t text_length;
    uint32_t key_count;
    uint32_t prefix_count;
    uint32_t tag_count;
    uint32_t wall_s;            /* what a soft purge makes the end of freshness */
} nc_purge_rules;

typedef struct nc_purge_report {
    uint64_t objects; /* struck; markers of variants are not counted */
    uint64_t bytes;   /* of their bodies */
    uint64_t seen;    /* looked at */
    uint8_t *sample;  /* room for primary keys of struck objects, each after its length as 16 bits; NULL: none */
    uint64_t sample_length; /* in: of the room; out: of what stands there */
} nc_purge_report;

/* The whole arena as it is now is on the disk. Blocks for as long as that takes; does nothing without a file. */
nc_status nc_slab_sync(nc_slab *slab);
/* The generation of the newest fill: a purge of what is there now reaches up to it. */
uint32_t nc_slab_generation(nc_slab *slab);
/* These rules instead of those before them, which are copied: a struck object is not found by the engine from now
 * on, and by nc_object_acquire only if it is soft, as a stale one. No rules: nothing is struck. */
nc_status nc_purge_enforce(nc_slab *slab, const nc_purge_rules *rules);
/* Walks all objects and takes out what the rules strike, or makes it stale; or only counts. After it the rules need
 * not be in force any more. Not to be called while an attach goes on, which may still bring objects. */
nc_status nc_purge_sweep(nc_slab *slab, const nc_purge_rules *rules, int32_t is_dry_run, nc_purge_report *report);
/* What becomes findable and what ceases to be, in order; of one key the later change counts. */
enum { NC_CHANGE_STORED = 1, NC_CHANGE_REMOVED = 2, NC_CHANGE_REFRESHED = 3 };
typedef struct nc_change {
    nc_object object;  /* may be gone by now: nc_object_pin says so */
    uint8_t key[16];   /* BLAKE2b-128 of the key with the personalization "nc-cache-key": one on all nodes */
    uint32_t kind;     /* NC_CHANGE_* */
    uint32_t reserved;
} nc_change;
/* Changes from now on are kept, up to count (at most 2^20) that were not polled; 0: no more. */
nc_status nc_slab_watch(nc_slab *slab, uint32_t count);
/* Takes up to count changes; *dropped: how many found no room since the last call. One consumer. */
uint32_t nc_slab_poll_changes(nc_slab *slab, nc_change *out, uint32_t count, uint64_t *dropped);
/* SipHash-1-3 of 128 bits of a key, as the index uses it. */
nc_status nc_slab_hash(nc_slab *slab, const uint8_t *key, uint64_t key_length, uint64_t out[2]);
/* Frees what waits for readers that have left meanwhile; cheap. Fills call it by themselves. */
uint64_t nc_slab_reclaim(nc_slab *slab);

#define NC_SIZE_CLASS_COUNT_MAX 48

typedef struct nc_size_class_stats {
    uint64_t slot_bytes;
    uint64_t page_count;
    uint64_t slots_total;
    uint64_t slots_live;
    uint64_t bytes_requested;    /* of the live slots: slot_bytes * slots_live minus this is internal waste */
    uint64_t evictions;
} nc_size_class_stats;

typedef struct nc_slab_stats {
    uint64_t arena_bytes;
    uint64_t pages_total;
    uint64_t pages_free;
    uint64_t objects_live;
    uint64_t objects_filling;
    uint64_t objects_retired;    /* dead, waiting for a reader or a pin */
    uint64_t body_bytes_live;
    uint64_t lookups;            /* through nc_object_acquire; the engine counts its own */
    uint64_t lookup_hits;
    uint64_t fills;
    uint64_t fills_aborted;
    uint64_t evictions;
    uint64_t evicted_bytes;
    uint64_t deletes;
    uint64_t allocation_failures; /* NC_NO_SPACE answers */
    uint64_t pages_moved;         /* taken from one size class for another */
    uint64_t expirations;         /* removed because nobody could be answered from them any more */
    uint64_t objects_corrupt;     /* found damaged and not served again */
    uint64_t objects_verified;    /* bodies found whole that were in doubt after a machine crash */
    uint64_t bytes_withheld;      /* of damaged objects, not used again before the next start */
    uint64_t bytes_scrubbed;      /* looked at by the background check */
    uint64_t checkpoints;         /* of the whole arena, so that the removal journal starts anew */
    uint64_t objects_relocated;   /* copied to another slot, because their page went to another size class */
    uint64_t relocated_bytes;     /* of their heads, and of bodies that are not in extents */
    uint64_t sync_failures;       /* of the background: the disk refused */
    uint64_t objects_restored;    /* taken over from an earlier process */
    uint64_t objects_torn;        /* headers of an earlier process that were not whole */
    uint64_t index_slots;
    uint64_t index_used;
    uint64_t memory_bytes_max;    /* of the arena that may be in memory */
    uint64_t memory_bytes;        /* that are */
    uint64_t head_bytes;          /* of those: pages of heads, which stay */
    uint64_t disk_reads;
    uint64_t disk_read_bytes;
    uint64_t disk_read_us;        /* that they took, in sum */
    uint64_t disk_written_bytes;  /* of bodies, written beside the mapping */
    uint64_t disk_errors;         /* reads and writes that were refused */
    uint64_t reclaimed_bytes;     /* that the kernel took out of memory: the machine has less to spare than was thought */
    uint32_t size_class_count;
    nc_size_class_stats size_class[NC_SIZE_CLASS_COUNT_MAX];
} nc_slab_stats;

void nc_slab_read_stats(nc_slab *slab, nc_slab_stats *out);

#define NC_SIZE_CLASS_NONE 0xffffu

typedef struct nc_page_info {
    uint32_t slots_taken;   /* live, filling, or waiting for readers; of slots_total / page_count of its class */
    uint16_t size_class;    /* index into nc_slab_stats.size_class; NC_SIZE_CLASS_NONE: free, or page 0 */
    uint16_t is_draining;   /* on its way to another class */
} nc_page_info;

/* Up to count pages from first on (page 0 holds the superblock), without a lock; gives how many. */
uint32_t nc_slab_read_pages(nc_slab *slab, uint32_t first, uint32_t count, nc_page_info *out);

/* ---------------------------------------------------------------- eviction policy */

enum {
    NC_POLICY_ADAPTIVE = 0,  /* ranks by frequency and size with a memory of what left; weighs hits against bytes itself */
    NC_POLICY_SIEVE = 1,
    NC_POLICY_S3_FIFO = 2,
    NC_POLICY_GDSF = 3,      /* greedy dual size frequency */
    NC_POLICY_LRU = 4,       /* in the slab: second chance, since a hit only leaves a mark */
    NC_POLICY_W_TINYLFU = 5,
    NC_POLICY_COUNT = 6,
};
enum { /* nc_policy.flags, for the simulator */
    NC_POLICY_EAGER = 1u << 0, /* the policy sees each hit in order, as textbooks assume */
    NC_POLICY_RIGID = 1u << 1, /* libCacheSim's definitions of S3-FIFO and W-TinyLFU: no object larger than the first queue */
};

/* Shares are permille of the capacity unless said otherwise. */
typedef struct nc_policy {
    uint32_t kind;
    uint32_t flags;
    uint32_t small_permille;         /* S3-FIFO: the small queue */
    uint32_t ghost_permille;         /* S3-FIFO: bytes remembered; at most 100000 */
    uint32_t promote_hits;           /* S3-FIFO: hits in the small queue that earn a place in the main one, 1..255 */
    uint32_t window_permille;        /* W-TinyLFU: the window */
    uint32_t protected_permille;     /* W-TinyLFU: of what the window leaves */
    uint32_t object_weight_permille; /* GDSF: 1000 counts objects, 0 counts bytes */
    uint32_t newcomer_permille;      /* GDSF, adaptive: an object without a past counts as so much of an access */
    uint32_t history_permille;       /* GDSF, adaptive: objects remembered for each one stored; at most 100000 */
    uint32_t admit_permille;         /* no larger object is stored */
    uint32_t goal_permille;          /* adaptive: 1000 minds object hits, 0 byte hits, 500 both */
} nc_policy;

nc_status nc_policy_defaults(uint32_t kind, nc_policy *out);

/* The slab's policy; adaptive when it is opened. A change is no stop: objects go over little by little.
 * Flags must be 0. What nc_slab_get_policy gives has the object weight in force. */
nc_status nc_slab_set_policy(nc_slab *slab, const nc_policy *policy);
void nc_slab_get_policy(nc_slab *slab, nc_policy *out);
/* Tells the wall clock, by which expired objects are found; an engine does it by itself. */
void nc_slab_tick(nc_slab *slab, uint32_t wall_s);

/* Simulated caches ("lanes") that get the same requests: policies on headers only, capacity in bytes. */
typedef struct nc_simulator nc_simulator;

#define NC_SIMULATOR_LANES_MAX 64u

/* Of one lane, since it was created. */
typedef struct nc_simulator_figures {
    uint64_t requests;
    uint64_t hits;
    uint64_t bytes;
    uint64_t hit_bytes;
    uint64_t evictions;
    uint64_t evicted_bytes;
    uint64_t expirations;            /* requests that found the object, but stale */
    uint64_t refusals;               /* not admitted */
    uint64_t ghost_hits;             /* stored, and remembered from before */
    uint64_t objects;                /* stored now */
    uint64_t used_bytes;
    uint64_t object_weight_permille; /* in force now */
} nc_simulator_figures;

/* object_count: objects told apart at once; further ones are not simulated. */
nc_status nc_simulator_create(const nc_policy *policies, const uint64_t *capacities, uint32_t lane_count,
                              uint64_t object_count, nc_simulator **out);
void nc_simulator_destroy(nc_simulator *simulator);
/* Other settings for a lane from here on; its objects stay. */
nc_status nc_simulator_change(nc_simulator *simulator, uint32_t lane, const nc_policy *policy);
/* 1 when a request at `now` (seconds) would be a hit, else 0; changes nothing. */
uint32_t nc_simulator_holds(const nc_simulator *simulator, uint32_t lane, uint64_t hash, uint32_t now);
/* times (seconds) and ttls (seconds, 0: for ever) may be NULL. After each `window` requests (0: at the end) the
 * figures of all lanes are written to out. NC_INVALID: out_count is too small, or a size is 2^40 or more. */
nc_status nc_simulator_run(nc_simulator *simulator, const uint64_t *hashes, const uint64_t *sizes,
                           const uint64_t *times, const uint64_t *ttls, uint64_t count, uint64_t window,
                           nc_simulator_figures *out, uint64_t out_count);

/* ---------------------------------------------------------------- engine */

typedef struct nc_engine nc_engine;

/* A request that waits for an answer: thread, connection and generation. Stale ones are refused. */
typedef uint64_t nc_request;

typedef struct nc_engine_options {
    const char *host;                  /* numeric IPv4 or IPv6 address to bind */
    uint32_t port;                     /* 0: the kernel chooses; see nc_engine_port */
    uint32_t thread_count;             /* 1..64 */
    uint32_t connections_max;          /* over all threads; further ones get 503 and are closed */
    uint32_t requests_in_flight_max;   /* whose answer has not begun; at most 16384. Further ones get
                                          503, and so does who holds too many: shared/request_quota.zig */
    uint32_t request_line_bytes_max;   /* 8192; beyond: 414 */
    uint32_t header_bytes_max;         /* 32768; beyond: 431 */
    uint32_t field_count_max;          /* 100; beyond: 431 */
    uint32_t header_timeout_ms;        /* first byte to end of the head; beyond: 408 */
    uint32_t idle_timeout_ms;          /* between requests */
    uint32_t body_timeout_ms;          /* no body byte from the client for so long */
    uint32_t send_timeout_ms;          /* no byte accepted by the client for so long */
    uint32_t access_ring_count;        /* records, a power of two; 0: no access events */
    uint32_t access_text_bytes;        /* room for texts of requests, over all threads; 0: none */
    uint32_t client_bytes_per_s_min;   /* taken or sent by a client that is waited for, over each timeout; 0: any pace */
    uint32_t proxy_protocol;           /* 1: connections of trusted proxies begin with a header of the PROXY protocol */
    uint32_t alt_svc_port;             /* where clients find HTTP/3; 0: at the port that is bound */
    uint64_t buffer_bytes_max;         /* budget for the buffers of all connections: engine/buffer_census.zig */
} nc_engine_options;

/* Binds and listens (SO_REUSEPORT, one listener a thread) so that address errors show before start. */
nc_status nc_engine_create(nc_slab *slab, const nc_engine_options *options, nc_engine **out, int32_t *out_errno);
nc_status nc_engine_start(nc_engine *engine, int32_t *out_errno);
/* One more address whose clients are served like the others; before start, up to 8 times. */
nc_status nc_engine_listen(nc_engine *engine, const char *host, uint32_t port, int32_t *out_errno);
uint32_t nc_engine_port(const nc_engine *engine);
/* Readable when events wait; belongs to the engine. */
int32_t nc_engine_event_fd(const nc_engine *engine);
/* Stops accepting, closes idle connections, answers what is in flight with "Connection: close". */
nc_status nc_engine_drain(nc_engine *engine);
/* Ends the threads now and joins them; connections still open are closed. Blocks: call without the GIL. */
nc_status nc_engine_stop(nc_engine *engine);
void nc_engine_destroy(nc_engine *engine); /* after stop */

enum { /* nc_event.kind */
    NC_EVENT_REQUEST = 1,   /* a request the engine does not answer by itself */
    NC_EVENT_BODY = 2,      /* body bytes that nc_request_read asked for; flag NC_EVENT_LAST with the last */
    NC_EVENT_WRITABLE = 3,  /* the queue of nc_request_write fell to NC_WRITE_LOW_BYTES or less */
    NC_EVENT_CLOSED = 4,    /* the request is over: finished (status 0), or the client left or timed out (-1) */
    NC_EVENT_NEWS = 5,      /* of no request; status is an NC_NEWS_* */
    NC_EVENT_REPORT = 6,    /* as REQUEST, of one that the engine has fetched and answered itself: fastpath/miss_report.zig */
};
enum { /* nc_event.flags */
    NC_EVENT_LAST = 1u << 0,
    NC_EVENT_OBJECT_API = 1u << 1,    /* path below /cache/ */
    NC_EVENT_HAS_BODY = 1u << 2,      /* Content-Length above 0 or chunked */
    NC_EVENT_EXPECTS_100 = 1u << 3,
    NC_EVENT_STALE_HIT = 1u << 4,     /* the index has the key, but stale or not answerable natively */
    NC_EVENT_PEER_LOOPBACK = 1u << 5, /* the peer's address is 127.0.0.0/8 or ::1 */
    NC_EVENT_UPGRADE = 1u << 6,       /* GET that asks for WebSocket; its connection carries no further request */
    NC_EVENT_RELAYED = 1u << 7,       /* the peer is a proxy that the operator trusts */
    NC_EVENT_EXTRA_BYTES = 1u << 8,   /* NEWS: the origin has sent more than it announced */
};
enum { NC_SCHEME_HTTP = 0, NC_SCHEME_HTTPS = 1 }; /* nc_event.scheme */
#define NC_WRITE_HIGH_BYTES 262144u
#define NC_WRITE_LOW_BYTES 65536u
#define NC_BODY_CHUNK_BYTES_MAX 65536u

typedef struct nc_field {   /* offsets into nc_event.data */
    uint32_t name_offset, name_length, value_offset, value_length;
} nc_field;

typedef struct nc_event {
    nc_request request;
    const uint8_t *data;         /* REQUEST: raw head, then the key; BODY: the bytes */
    const nc_field *fields;      /* REQUEST: in order of arrival, names as sent, values trimmed */
    uint64_t data_length;
    uint64_t content_length;     /* REQUEST: NC_LENGTH_UNKNOWN when chunked */
    uint64_t received_ms;        /* wall clock */
    uint64_t serial;             /* REQUEST: see nc_access */
    uint64_t hash[2];            /* of the key */
    uint32_t field_count;
    uint32_t method_offset, method_length;
    uint32_t target_offset, target_length;       /* origin-form, "*" for OPTIONS *; absolute-form already reduced */
    uint32_t authority_offset, authority_length; /* lower case, default port removed, no userinfo */
    uint32_t key_offset, key_length;
    uint16_t kind;
    uint16_t flags;
    int16_t status;              /* CLOSED */
    uint8_t minor_version;       /* 0 or 1 */
    uint8_t peer_family;         /* 4 or 6 */
    uint8_t peer_address[16];
    uint16_t peer_port;
    uint8_t scheme;              /* NC_SCHEME_*: by which the client asked */
    uint8_t client_family;       /* who asks: the peer, or whom a trusted proxy names (zig/src/proxy/client_identity.zig) */
    uint8_t client_address[16];
    uint64_t fetch;              /* NEWS: its nc_fetch; REQUEST: the one that the engine has begun for it, or 0 */
    const uint8_t *note;         /* REQUEST with a fetch: fastpath/fast_miss.zig, `attach`; REPORT; NEWS */
    uint64_t note_length;
} nc_event;

/* Takes up to count events; each must be given back with nc_event_free. One consumer thread. Clears the
 * event fd when it empties the ring. */
uint32_t nc_engine_poll(nc_engine *engine, nc_event **out, uint32_t count);
void nc_event_free(nc_engine *engine, nc_event *event);

/* How an answer came about: goes to the access events and metrics. */
enum {
    NC_OUTCOME_HIT = 0, NC_OUTCOME_MISS = 1, NC_OUTCOME_REVALIDATED = 2, NC_OUTCOME_STALE = 3,
    NC_OUTCOME_COLLAPSED = 4, NC_OUTCOME_BYPASS = 5, NC_OUTCOME_ERROR = 6, NC_OUTCOME_OBJECT_API = 7,
    NC_OUTCOME_PREFETCHED = 8, NC_OUTCOME_COUNT = 9,
};

enum {
    NC_ANSWER_CLOSE = 1, /* close the connection after the answer */
    NC_ANSWER_MORE = 2,  /* nc_request_write follows at once: head and body leave together */
};

typedef struct nc_answer {
    const uint8_t *fields;   /* complete field lines incl. Age and Cache-Status; no framing, no Connection */
    nc_object object;        /* not 0: the body is bytes [offset, offset+length) of this object, LIVE or FILLING */
    uint64_t offset;
    uint64_t length;         /* of the body; NC_LENGTH_UNKNOWN: chunked, or close for HTTP/1.0. */
    uint32_t fields_length;
    uint16_t status;         /* 200..599 */
    uint8_t outcome;         /* NC_OUTCOME_* */
    uint8_t flags;           /* NC_ANSWER_* */
} nc_answer;

/* Calls below: from one thread (the event loop's). NC_NOT_FOUND: the client has left; not an error.
 * The engine adds framing (Content-Length, Transfer-Encoding) and Connection, leaves out bodies for HEAD,
 * 204 and 304 (there length is what a Content-Length may say, or NC_LENGTH_UNKNOWN for none). */

/* 1xx, except 101. Ignored for HTTP/1.0 clients. */
nc_status nc_request_inform(nc_engine *engine, nc_request request, uint16_t status, const uint8_t *fields, uint32_t fields_length);
/* Grants count body bytes; the first grant sends 100 Continue where the client expects it. */
nc_status nc_request_read(nc_engine *engine, nc_request request, uint64_t count);
/* Starts the answer. With an object this is also its end: the engine pins it, streams it, and follows a
 * FILLING one. With length 0, or a status without body, it is complete; else nc_request_write and finish. */
nc_status nc_request_answer(nc_engine *engine, nc_request request, const nc_answer *answer);
/* Queues a copy; never refuses for fullness: the caller stops at NC_WRITE_HIGH_BYTES until WRITABLE. */
nc_status nc_request_write(nc_engine *engine, nc_request request, const uint8_t *data, uint64_t length);
/* Queues length stored bytes from offset on, without a copy: the engine pins the object and follows a FILLING
 * one. Only in a body whose length the head has told. Counts toward NC_WRITE_HIGH_BYTES like a write. */
nc_status nc_request_write_object(nc_engine *engine, nc_request request, nc_object object, uint64_t offset, uint64_t length);
nc_status nc_request_finish(nc_engine *engine, nc_request request);
/* Cuts the connection: the body failed on the way, the client must see that. */
nc_status nc_request_abort(nc_engine *engine, nc_request request);
/* Answers an NC_EVENT_UPGRADE with 101 and joins the client to the socket of its origin, which the engine owns if
 * this gives NC_OK. `data`: the field lines, the blank line (up to head_length), then what the origin has sent behind
 * its head. CLOSED follows when both ends have finished, one is gone, or no byte has moved for idle_ms. */
nc_status nc_request_tunnel(nc_engine *engine, nc_request request, int32_t descriptor, uint32_t idle_ms, const uint8_t *data, uint64_t length, uint64_t head_length);
/* Followers of a FILLING object look again: call after advance, publish, complete and abort. */
nc_status nc_engine_notify_fill(nc_engine *engine, nc_object fill);
/* Whether plain GETs for the key of a FILLING object are answered from it by the engine. The caller holds the fill
 * when it opens it. A fill that finds no room in the table is joined through Python. */
nc_status nc_engine_set_joinable(nc_engine *engine, nc_object fill, uint8_t is_open);
/* While set, commands of the calling thread (answer, write, finish, ...) wake no thread of the engine: the caller
 * gives several, then calls nc_engine_wake once. */
void nc_engine_defer_wakes(nc_engine *engine, uint8_t is_deferred);
void nc_engine_wake(nc_engine *engine);

enum {
    NC_ACCESS_HEAD = 1, NC_ACCESS_NOT_MODIFIED = 2, NC_ACCESS_PARTIAL = 4, /* 304 to a condition, 206 to a range */
    NC_ACCESS_OPEN = 8,    /* GET of a site, without Authorization and signature, by no robot */
    NC_ACCESS_COOKIE = 16, /* one of its cookies may mean a person */
    NC_ACCESS_ROBOT = 32,  /* its client says that it is one, or has no name */
};

typedef struct nc_access {   /* 64 bytes, one for each finished response */
    uint64_t time_us;        /* wall clock at the end of the response */
    uint64_t hash[2];        /* of the key */
    uint64_t client_hash;    /* SipHash-64 of the client's address (IPv6: /64) under the slab's key */
    uint64_t body_bytes;     /* sent */
    nc_object object;        /* 0: none */
    uint32_t duration_us;    /* head complete to last byte handed to the kernel */
    uint16_t status;
    uint8_t outcome;
    uint8_t flags;           /* NC_ACCESS_* */
    uint64_t serial;         /* of its nc_access_text; 0: refused unread; NC_SERIAL_UNLOGGED: it has none */
} nc_access;
#define NC_SERIAL_UNLOGGED UINT64_MAX

/* Takes up to count records; one consumer. Never blocks a producer: when full, records are dropped and counted. */
uint32_t nc_engine_poll_access(nc_engine *engine, nc_access *out, uint32_t count);

/* What a request said, written when its head was read: method, target, authority, Referer and User-Agent
 * follow, cut where they are long; the rest are lines "name:value\n" by which it may select an answer.
 * Its nc_access comes later, so drain those first and texts second. */
typedef struct nc_access_text {
    uint64_t serial;
    uint64_t received_us;    /* wall clock */
    uint32_t length;         /* of the record, texts included; the next one follows without a gap */
    uint16_t target_length, authority_length, referer_length, agent_length;
    uint8_t method_length, minor_version, client_family, reserved; /* version: 0 and 1 of HTTP/1, 2 and 3: HTTP/2 and 3 */
    uint8_t client_address[16];
} nc_access_text;

/* Copies whole records of texts, up to capacity bytes; one consumer. */
uint64_t nc_engine_poll_access_text(nc_engine *engine, uint8_t *out, uint64_t capacity);

/* Puts a table of sites in force (layout: zig/src/rules/sites.zig). Before the first one every host is served
 * natively. NC_INVALID: malformed, the old table stays. One caller thread. */
nc_status nc_engine_set_sites(nc_engine *engine, const uint8_t *table, uint64_t length);
/* NC_OK once every thread works with the newest table, else NC_WRONG_STATE. */
nc_status nc_engine_sites_settled(nc_engine *engine);
/* Certificates, ticket keys and answers to ACME challenges for TLS handshakes from now on (layout:
 * zig/src/tls/credentials.zig); length 0: no TLS. NC_INVALID: malformed, a key of another certificate, or one that is
 * too weak; the old ones stay. */
nc_status nc_engine_set_credentials(nc_engine *engine, const uint8_t *table, uint64_t length);

#define NC_DURATION_BUCKETS 24 /* bucket i counts durations below 2^i microseconds */

typedef struct nc_engine_stats {
    uint64_t connections_accepted, connections_open, connections_refused;
    uint64_t requests;                /* complete heads, valid */
    uint64_t hits_native;             /* answered from the slab without Python, 206 and 304 included */
    uint64_t hits_not_modified, hits_partial;
    uint64_t handed_over;             /* given to Python */
    uint64_t shed;                    /* 503 because a bound was reached */
    uint64_t bytes_received, bytes_sent;
    uint64_t rejected_400, rejected_408, rejected_414, rejected_431, rejected_501, rejected_505;
    uint64_t timeouts_idle, timeouts_send, timeouts_body;
    uint64_t access_recorded, access_dropped, text_dropped;
    uint64_t requests_in_flight;
    uint64_t outcomes[NC_OUTCOME_COUNT];
    uint64_t status_class[6];         /* [1] 1xx ... [5] 5xx */
    uint64_t hit_duration[NC_DURATION_BUCKETS];   /* native hits */
    uint64_t hit_duration_sum_us;
    uint64_t other_duration[NC_DURATION_BUCKETS]; /* answers from Python */
    uint64_t other_duration_sum_us;
    uint64_t buffer_bytes;            /* part of buffer_bytes_max in use, as last measured */
    uint64_t buffer_pressure;         /* 1 while windows and read-ahead are reduced */
    uint64_t buffer_drops;            /* connections closed to stay within buffer_bytes_max */
} nc_engine_stats;

void nc_engine_read_stats(nc_engine *engine, nc_engine_stats *out);

/* Finished answers of one site. The table of sites says which row is whose; row 0 is of requests without one. */
typedef struct nc_site_counts {
    uint64_t requests, body_bytes, hits, lookups;
    uint64_t status_class[4];         /* [0] 2xx ... [3] 5xx */
    uint64_t duration_sum_us;
    uint64_t duration[7];             /* bucket i counts durations below 4^i milliseconds, the last one all others */
} nc_site_counts;

/* The first rows, each summed over all threads. */
void nc_engine_read_site_counts(nc_engine *engine, nc_site_counts *out, uint32_t count);

/* ---------------------------------------------------------------- origins; calls from the event loop's thread */

typedef struct nc_origin nc_origin;         /* or another node; lasts as long as its engine */
typedef struct nc_connection nc_connection; /* one that no thread has yet */
/* One request to an origin. Its thread's number, shifted by 56, and any number below 2^48 that was never used. */
typedef uint64_t nc_fetch;

typedef struct nc_origin_options {
    uint32_t connections_max, idle_max;
    uint32_t retries_max;                     /* on kept connections that had died */
    uint32_t head_bytes_max, field_count_max; /* of a response */
    uint32_t first_byte_ms, between_bytes_ms, idle_ms;
    uint32_t total_ms, life_ms;               /* of an exchange, and of a connection; 0: any */
    uint32_t fresh_ms;                        /* idle at most, for a request that cannot be repeated */
    uint32_t is_lenient;                      /* see http/response_parser.zig */
} nc_origin_options;

typedef struct nc_origin_stats {
    uint64_t connections_open, connections_idle, connects, reused, retries;
    uint64_t unsolicited;        /* idle connections on which the origin spoke */
    uint64_t taken_from_clients; /* that slow clients held while others waited */
    uint64_t bytes_sent, bytes_received;
    uint64_t alone; /* responses that Python had no part in */
    uint64_t first_byte_sum_us, status_class[6], first_byte[27]; /* bucket i: below 2^i microseconds */
} nc_origin_stats;

nc_origin *nc_origin_create(nc_engine *engine, const nc_origin_options *options); /* NULL: no memory */
/* PEM files for handshakes from now on; NULL: the system's authorities, no certificate. NC_INVALID: one is no good. */
nc_status nc_origin_secure(nc_origin *origin, const char *authorities, const char *certificate, const char *key);
/* How many fetches the engine may have by itself at once; gives how many it has. is_scarce: others wait. */
uint32_t nc_origin_allow(nc_origin *origin, uint32_t count, uint8_t is_scarce);
/* Closes idle connections, and keeps none from now on. */
void nc_origin_close(nc_engine *engine, nc_origin *origin);
void nc_origin_read_stats(const nc_origin *origin, nc_origin_stats *out);

/* Takes over a connected socket, unless it gives NULL. name: what the certificate must be for; NULL: anything. */
nc_connection *nc_connection_create(nc_engine *engine, nc_origin *origin, int32_t descriptor, uint8_t is_tls, const char *name);
enum { NC_SHAKE_DONE, NC_SHAKE_WANTS_BYTES, NC_SHAKE_WANTS_ROOM, NC_SHAKE_FAILED, NC_SHAKE_UNTRUSTED };
/* A step of TLS. out, of *length bytes, gets the other end's certificate in DER, or why it has failed. */
int32_t nc_connection_shake(nc_connection *connection, uint8_t *out, uint32_t *length);
void nc_connection_destroy(nc_engine *engine, nc_connection *connection);

enum { /* what is done with a fetch; one that is over ignores it */
    NC_VERB_BEGIN,      /* pointer: the origin; data: the request; number: NC_MANNER_* */
    NC_VERB_CONNECTED,  /* pointer: the connection that DIAL asked for, which is the engine's if this gives NC_OK */
    NC_VERB_UNREACHED,  /* there is none */
    NC_VERB_WRITE,      /* data: more of the request; number 1: SENT is wanted */
    NC_VERB_END,        /* of the request; number 1: it is cut short */
    NC_VERB_READ,       /* number: bytes of the body that were taken, each event counting 64 at least */
    NC_VERB_BE_PATIENT, /* number: milliseconds that may pass between two bytes of the body */
    NC_VERB_CLOSE,
    NC_VERB_TEACH,      /* data: a QUESTION, of `number` bytes, and its answer */
};
enum {
    NC_MANNER_HEAD = 1, NC_MANNER_REPEATABLE = 2, NC_MANNER_UPGRADE = 4, NC_MANNER_LOGS_IN = 8, NC_MANNER_BODY = 16,
    NC_MANNER_CONTENT = 32, NC_MANNER_GOES_ON = 64, /* see upstream/fetch.zig */
};
nc_status nc_fetch_command(nc_engine *engine, nc_fetch fetch, uint32_t verb, uint64_t number, void *pointer, const uint8_t *data, uint64_t length);

enum { /* nc_event.status of NEWS; its number stands in nc_event.serial */
    NC_NEWS_DIAL,     /* number: the origin, to which a connection is needed */
    NC_NEWS_INTERIM,  /* number: the status; note: the field lines */
    NC_NEWS_HEAD,     /* the same, with minor_version, content_length, and as BODY. With NC_EVENT_UPGRADE, after a 101 in
                         clear, content_length is the socket, which the reader owns */
    NC_NEWS_BODY,     /* data; NC_EVENT_LAST: the fetch is over */
    NC_NEWS_SENT,     /* all that was written has left */
    NC_NEWS_FAILED,   /* the fetch is over. number: NC_FAILURE_*; note: what was malformed; content_length: bytes received */
    NC_NEWS_QUESTION, /* note: fastpath/request_template.zig or response_template.zig */
    NC_NEWS_LANDED,   /* note: the key of a flight that is followed; number 0: look again, 1: each fetches for itself */
    NC_NEWS_FREED,    /* number: a scarce origin, with which the engine has one fetch less */
};
enum {
    NC_FAILURE_UNREACHED, NC_FAILURE_CLOSED, NC_FAILURE_PROTOCOL, NC_FAILURE_SLOW_SEND, NC_FAILURE_SLOW_HEAD,
    NC_FAILURE_SLOW_BODY, NC_FAILURE_SLOW_TOTAL,
};

#define NC_HOLDING_COUNT 4194304u
enum { /* what threads that fetch by themselves and Python tell each other: shared/cache_lock.zig */
    NC_WORD_GO_ALONE,  /* number: they do, and one of so many is reported for a check; 0: they do not */
    NC_WORD_BEGIN_ERA, /* all answers to questions are void; gives the new era's number */
    NC_WORD_MARK,      /* number: of the newest purge */
    NC_WORD_PURGING,   /* number 1: a purge has its mark, and does not strike in the slab yet */
    NC_WORD_HOLDINGS,  /* number: the address of NC_HOLDING_COUNT bytes that last, see shared/shared_state.zig */
    /* Of the key of a flight: */
    NC_WORD_HOLD, NC_WORD_LET_GO, /* its page, which no thread fetches in between */
    NC_WORD_FOLLOW,               /* gives the mark of the thread that leads it, and LANDED follows; -1: none does */
    NC_WORD_TAKE_OVER,            /* the lead that came with a REQUEST */
    NC_WORD_IS_FLYING,            /* gives 1 where a thread may lead any flight of its page */
    NC_WORD_REMEMBER_UNCACHEABLE, NC_WORD_FORGET_UNCACHEABLE, NC_WORD_UNCACHEABLE_FOR, /* gives milliseconds */
    /* Without a key: */
    NC_WORD_ENCODER_BYTES, /* number: memory of Python's compressors, for the buffer budget; gives buffer_drops */
};
/* -1 also: the engine has stopped. */
int64_t nc_flights_say(nc_engine *engine, uint32_t word, uint64_t number, const uint8_t *key, uint64_t length);

/* The functions above as a table: the one extension that links the archive hands it to the others. */
typedef struct nc_engine_api {
    nc_status (*create)(nc_slab *, const nc_engine_options *, nc_engine **, int32_t *);
    nc_status (*start)(nc_engine *, int32_t *);
    uint32_t (*port)(const nc_engine *);
    int32_t (*event_fd)(const nc_engine *);
    nc_status (*drain)(nc_engine *);
    nc_status (*stop)(nc_engine *);
    void (*destroy)(nc_engine *);
    uint32_t (*poll)(nc_engine *, nc_event **, uint32_t);
    void (*event_free)(nc_engine *, nc_event *);
    nc_status (*inform)(nc_engine *, nc_request, uint16_t, const uint8_t *, uint32_t);
    nc_status (*read)(nc_engine *, nc_request, uint64_t);
    nc_status (*answer)(nc_engine *, nc_request, const nc_answer *);
    nc_status (*write)(nc_engine *, nc_request, const uint8_t *, uint64_t);
    nc_status (*finish)(nc_engine *, nc_request);
    nc_status (*abort)(nc_engine *, nc_request);
    nc_status (*notify_fill)(nc_engine *, nc_object);
    uint32_t (*poll_access)(nc_engine *, nc_access *, uint32_t);
    void (*read_stats)(nc_engine *, nc_engine_stats *);
    uint64_t (*poll_access_text)(nc_engine *, uint8_t *, uint64_t);
    nc_status (*set_sites)(nc_engine *, const uint8_t *, uint64_t);
    nc_status (*sites_settled)(nc_engine *);
    nc_status (*write_object)(nc_engine *, nc_request, nc_object, uint64_t, uint64_t);
    nc_status (*set_joinable)(nc_engine *, nc_object, uint8_t);
    void (*defer_wakes)(nc_engine *, uint8_t);
    void (*wake)(nc_engine *);
    nc_status (*tunnel)(nc_engine *, nc_request, int32_t, uint32_t, const uint8_t *, uint64_t, uint64_t);
    nc_status (*set_credentials)(nc_engine *, const uint8_t *, uint64_t);
    nc_status (*listen)(nc_engine *, const char *, uint32_t, int32_t *);
    nc_origin *(*origin_create)(nc_engine *, const nc_origin_options *);
    nc_status (*origin_secure)(nc_origin *, const char *, const char *, const char *);
    uint32_t (*origin_allow)(nc_origin *, uint32_t, uint8_t);
    void (*origin_close)(nc_engine *, nc_origin *);
    void (*origin_read_stats)(const nc_origin *, nc_origin_stats *);
    nc_connection *(*connection_create)(nc_engine *, nc_origin *, int32_t, uint8_t, const char *);
    int32_t (*connection_shake)(nc_connection *, uint8_t *, uint32_t *);
    void (*connection_destroy)(nc_engine *, nc_connection *);
    nc_status (*fetch_command)(nc_engine *, nc_fetch, uint32_t, uint64_t, void *, const uint8_t *, uint64_t);
    int64_t (*flights_say)(nc_engine *, uint32_t, uint64_t, const uint8_t *, uint64_t);
    void (*read_site_counts)(nc_engine *, nc_site_counts *, uint32_t);
} nc_engine_api;

const nc_engine_api *nc_engine_get_api(void);

#endif
