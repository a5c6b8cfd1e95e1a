//! Zig names for the engine's structs, constants and status codes in neurocache.h.
//!
//! The header defines and documents them.

const c = @import("c");

pub const Status = c.nc_status;
pub const ok: Status = c.NC_OK;
pub const not_found: Status = c.NC_NOT_FOUND;
pub const invalid: Status = c.NC_INVALID;
pub const wrong_state: Status = c.NC_WRONG_STATE;
pub const system: Status = c.NC_SYSTEM;
pub const no_memory: Status = c.NC_NO_MEMORY;
pub const full: Status = c.NC_FULL;

pub const length_unknown: u64 = c.NC_LENGTH_UNKNOWN;
pub const time_never: u32 = c.NC_TIME_NEVER;
pub const key_bytes_max: comptime_int = c.NC_KEY_BYTES_MAX;
pub const thread_count_max = 64;
pub const requests_in_flight_limit = 16384;
/// The exchange index takes 24 bits of a request handle.
pub const connections_limit = 1 << 24;
pub const response_headers_bytes_max = 65535;

pub const write_low_bytes: comptime_int = c.NC_WRITE_LOW_BYTES;
pub const body_chunk_bytes_max: comptime_int = c.NC_BODY_CHUNK_BYTES_MAX;
pub const directory_counter_count: comptime_int = c.NC_DIRECTORY_COUNTER_COUNT;

pub const Options = c.nc_engine_options;

pub const EventKind = struct {
    pub const request: u16 = c.NC_EVENT_REQUEST;
    pub const body: u16 = c.NC_EVENT_BODY;
    pub const writable: u16 = c.NC_EVENT_WRITABLE;
    pub const closed: u16 = c.NC_EVENT_CLOSED;
    pub const fetch_event: u16 = c.NC_EVENT_FETCH;
    pub const report: u16 = c.NC_EVENT_REPORT;
};

pub const FetchEvent = enum(i16) {
    resolve = c.NC_FETCH_EVENT_RESOLVE,
    verify = c.NC_FETCH_EVENT_VERIFY,
    head = c.NC_FETCH_EVENT_HEAD,
    body = c.NC_FETCH_EVENT_BODY,
    failed = c.NC_FETCH_EVENT_FAILED,
    body_aborted = c.NC_FETCH_EVENT_BODY_ABORTED,
    background_ended = c.NC_FETCH_EVENT_BACKGROUND_ENDED,
    slot_freed = c.NC_FETCH_EVENT_SLOT_FREED,
    retried = c.NC_FETCH_EVENT_RETRIED,
};

pub const FetchCommand = enum(u32) {
    begin = c.NC_FETCH_COMMAND_BEGIN,
    proceed = c.NC_FETCH_COMMAND_PROCEED,
    connect_failed = c.NC_FETCH_COMMAND_CONNECT_FAILED,
    read = c.NC_FETCH_COMMAND_READ,
    close = c.NC_FETCH_COMMAND_CLOSE,
};

/// The purge methods that Python handles; see `set_routing` in interface/engine_functions.zig.
pub const Routing = packed struct(u8) {
    handles_purge: bool = false,
    handles_ban: bool = false,
    reserved: u6 = 0,
};

pub const EventFlag = struct {
    pub const last: u16 = c.NC_EVENT_LAST;
    pub const object_api: u16 = c.NC_EVENT_OBJECT_API;
    pub const has_body: u16 = c.NC_EVENT_HAS_BODY;
    pub const peer_loopback: u16 = c.NC_EVENT_PEER_LOOPBACK;
    pub const relayed: u16 = c.NC_EVENT_RELAYED;
    pub const from_node: u16 = c.NC_EVENT_FROM_NODE;
};

pub const Event = c.nc_event;

pub const Outcome = struct {
    pub const hit: u8 = c.NC_OUTCOME_HIT;
    pub const miss: u8 = c.NC_OUTCOME_MISS;
    pub const revalidated: u8 = c.NC_OUTCOME_REVALIDATED;
    pub const stale: u8 = c.NC_OUTCOME_STALE;
    pub const collapsed: u8 = c.NC_OUTCOME_COLLAPSED;
    pub const bypass: u8 = c.NC_OUTCOME_BYPASS;
    pub const @"error": u8 = c.NC_OUTCOME_ERROR;
    pub const object_api: u8 = c.NC_OUTCOME_OBJECT_API;
    pub const prefetched: u8 = c.NC_OUTCOME_PREFETCHED;
};
pub const outcome_count: comptime_int = c.NC_OUTCOME_COUNT;

pub const Response = c.nc_response;

pub const ResponseFlag = struct {
    pub const close: u8 = c.NC_RESPONSE_CLOSE;
    pub const more: u8 = c.NC_RESPONSE_MORE;
};

pub const ObjectFlag = struct {
    pub const no_direct_hit: u16 = c.NC_OBJECT_NO_DIRECT_HIT;
    pub const authorized_ok: u16 = c.NC_OBJECT_AUTHORIZED_OK;
    pub const prefetched: u16 = c.NC_OBJECT_PREFETCHED;
    pub const variants: u16 = c.NC_OBJECT_VARIANTS;
    pub const tagged: u16 = c.NC_OBJECT_TAGGED;
    pub const soft_purged: u16 = c.NC_OBJECT_SOFT_PURGED;
    pub const any_cookie: u16 = c.NC_OBJECT_ANY_COOKIE;
};

pub const AccessFlag = struct {
    pub const head: u8 = c.NC_ACCESS_HEAD;
    pub const speculative: u8 = c.NC_ACCESS_SPECULATIVE;
    pub const page_view: u8 = c.NC_ACCESS_PAGE_VIEW;
    pub const open: u8 = c.NC_ACCESS_OPEN;
    pub const cookie: u8 = c.NC_ACCESS_COOKIE;
    pub const bot: u8 = c.NC_ACCESS_BOT;
    pub const synthetic: u8 = c.NC_ACCESS_SYNTHETIC;
    pub const aborted: u8 = c.NC_ACCESS_ABORTED;
};

pub const Access = c.nc_access;

/// Serial of a request without a text record, because it was not sampled or the ring was full.
pub const serial_unlogged: u64 = c.NC_SERIAL_UNLOGGED;

pub const duration_buckets: comptime_int = c.NC_DURATION_BUCKETS;

/// Engine counters. All are u64, so that per-thread copies can be summed word by word.
pub const Stats = c.nc_engine_stats;

/// Add the counters of `other`, which its thread may be updating, to `sum`.
pub fn addCounters(comptime Counters: type, sum: *Counters, other: *const Counters) void {
    const to: *[@sizeOf(Counters) / 8]u64 = @ptrCast(sum);
    const from: *const [to.len]u64 = @ptrCast(other);
    for (to, from) |*word, *theirs| word.* +%= @atomicLoad(u64, theirs, .monotonic);
}

/// Add to a single-writer counter with a plain store, avoiding a locked instruction.
pub fn bump(counter: *u64, amount: u64) void {
    @atomicStore(u64, counter, counter.* +% amount, .monotonic);
}
