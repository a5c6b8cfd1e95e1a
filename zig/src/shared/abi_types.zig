//! Zig definitions of the engine's structs, constants and status codes in neurocache.h.
//!
//! The header documents them, and zig/test/engine_abi_check.c asserts the same layout from C.

const std = @import("std");
const Field = @import("../http/request_parser.zig").Header;

pub const Status = i32;
pub const ok: Status = 0;
pub const not_found: Status = -1;
pub const invalid: Status = -4;
pub const wrong_state: Status = -6;
pub const system: Status = -7;
pub const no_memory: Status = -8;
pub const full: Status = -10;

pub const length_unknown: u64 = std.math.maxInt(u64);
pub const time_never: u32 = std.math.maxInt(u32);
pub const key_bytes_max = 16384;
pub const thread_count_max = 64;
pub const requests_in_flight_limit = 16384;
/// The exchange index takes 24 bits of a request handle.
pub const connections_limit = 1 << 24;
pub const response_headers_bytes_max = 65535;

pub const write_low_bytes = 65536;
pub const body_chunk_bytes_max = 65536;
pub const directory_counter_count = 1 << 22;

pub const Options = extern struct {
    thread_count: u32,
    connections_max: u32,
    requests_in_flight_max: u32,
    request_line_bytes_max: u32,
    header_bytes_max: u32,
    field_count_max: u32,
    header_timeout_ms: u32,
    idle_timeout_ms: u32,
    body_timeout_ms: u32,
    send_timeout_ms: u32,
    access_ring_count: u32,
    access_text_bytes: u32,
    client_bytes_per_s_min: u32 = 0,
    proxy_protocol: u32 = 0,
    alt_svc_port: u32 = 0,
    http3: u32 = 1,
    buffer_bytes_max: u64,
    /// Valid only while the engine is being created.
    spill_directory: ?[*:0]const u8 = null,
    spill_bytes_max: u64 = 0,
    spill_body_bytes_max: u64 = 0,
    spill_files_max: u64 = 0,
    spill_free_bytes_min: u64 = 0,
};

pub const EventKind = struct {
    pub const request: u16 = 1;
    pub const body: u16 = 2;
    pub const writable: u16 = 3;
    pub const closed: u16 = 4;
    pub const fetch_event: u16 = 5;
    pub const report: u16 = 6;
};

/// NC_FETCH_EVENT_* in neurocache.h.
pub const FetchEvent = enum(i16) {
    resolve,
    verify,
    head,
    body,
    failed,
    body_aborted,
    background_ended,
    slot_freed,
    retried,
};

/// NC_FETCH_COMMAND_* in neurocache.h.
pub const FetchCommand = enum(u32) { begin, proceed, connect_failed, read, close };

/// NC_CONTROL_* in neurocache.h.
pub const ControlOperation = enum(u32) {
    reply,
    set_fetch_settings,
    set_cluster,
    set_known_position,
    set_applied_position,
    query_previous_owners,
    listen_for_peers,
    load_peer_credentials,
    read_peer_counter,
    set_objects_end,
    set_invalidation_batch,
    choose_handling,
    find_fill,
    count_fills,
    prepare_dry_run,
    set_acme_target,
    set_challenge_keys,
    set_geo_database,
    start_background,
    set_preload_links,
    set_hit_count,
    count_early_hints,
    count_demand_fetches,
    release_image_bytes,
    count_background,
    begin_purge,
    set_pending_purges,
    block_rules,
    set_directory,
    set_routing,
    set_standalone,
    set_access_log,
    set_log_reason,
    count_waiters,
    uncacheable_for,
};

/// The purge methods that the control plane handles; the argument of `set_routing`.
pub const Routing = packed struct(u8) {
    handles_purge: bool = false,
    handles_ban: bool = false,
    reserved: u6 = 0,
};

pub const EventFlag = struct {
    pub const last: u16 = 1 << 0;
    pub const object_api: u16 = 1 << 1;
    pub const has_body: u16 = 1 << 2;
    pub const peer_loopback: u16 = 1 << 5;
    pub const relayed: u16 = 1 << 7;
    pub const from_node: u16 = 1 << 11;
};

pub const Event = extern struct {
    request: u64 = 0,
    data: ?[*]const u8 = null,
    headers: ?[*]const Field = null,
    data_length: u64 = 0,
    content_length: u64 = 0,
    serial: u64 = 0,
    hash: [2]u64 = .{ 0, 0 },
    header_count: u32 = 0,
    method_offset: u32 = 0,
    method_length: u32 = 0,
    target_offset: u32 = 0,
    target_length: u32 = 0,
    authority_offset: u32 = 0,
    authority_length: u32 = 0,
    key_offset: u32 = 0,
    key_length: u32 = 0,
    kind: u16,
    flags: u16 = 0,
    status: i16 = 0,
    minor_version: u8 = 0,
    peer_family: u8 = 0,
    peer_address: [16]u8 = @splat(0),
    peer_port: u16 = 0,
    scheme: u8 = 0,
    client_family: u8 = 0,
    client_address: [16]u8 = @splat(0),
    fetch: u64 = 0,
    payload: ?[*]const u8 = null,
    payload_length: u64 = 0,
};

pub const Outcome = struct {
    pub const hit: u8 = 0;
    pub const miss: u8 = 1;
    pub const revalidated: u8 = 2;
    pub const stale: u8 = 3;
    pub const collapsed: u8 = 4;
    pub const bypass: u8 = 5;
    pub const err: u8 = 6;
    pub const object_api: u8 = 7;
    pub const prefetched: u8 = 8;
    pub const count = 9;
};

pub const Response = extern struct {
    headers: ?[*]const u8,
    object: u64,
    offset: u64,
    length: u64,
    headers_length: u32,
    status: u16,
    outcome: u8,
    flags: u8,
};

pub const ResponseFlag = struct {
    pub const close: u8 = 1 << 0;
    pub const more: u8 = 1 << 1;
};

pub const AccessFlag = struct {
    pub const head: u8 = 1 << 0;
    pub const speculative: u8 = 1 << 1;
    pub const open: u8 = 1 << 3;
    pub const cookie: u8 = 1 << 4;
    pub const bot: u8 = 1 << 5;
    pub const synthetic: u8 = 1 << 6;
    pub const aborted: u8 = 1 << 7;
};

pub const Access = extern struct {
    time_us: u64 = 0,
    hash: [2]u64 = .{ 0, 0 },
    client_hash: u64 = 0,
    body_bytes: u64 = 0,
    object: u64 = 0,
    duration_us: u32 = 0,
    status: u16 = 0,
    outcome: u8 = 0,
    flags: u8 = 0,
    /// Serial of the request's text record; 0 if the request could not be parsed.
    serial: u64 = 0,
};

/// Serial of a request without a text record, because it was not sampled or the ring was full.
pub const serial_unlogged: u64 = std.math.maxInt(u64);

pub const duration_buckets = 24;

/// Engine counters. All are u64, so that per-thread copies can be summed word by word.
pub const Stats = extern struct {
    connections_accepted: u64 = 0,
    connections_open: u64 = 0,
    connections_refused: u64 = 0,
    requests: u64 = 0,
    hits_native: u64 = 0,
    hits_not_modified: u64 = 0,
    hits_partial: u64 = 0,
    slow_path: u64 = 0,
    shed: u64 = 0,
    bytes_received: u64 = 0,
    bytes_sent: u64 = 0,
    rejected_400: u64 = 0,
    rejected_408: u64 = 0,
    rejected_414: u64 = 0,
    rejected_431: u64 = 0,
    rejected_501: u64 = 0,
    rejected_505: u64 = 0,
    timeouts_idle: u64 = 0,
    timeouts_send: u64 = 0,
    timeouts_body: u64 = 0,
    access_recorded: u64 = 0,
    access_dropped: u64 = 0,
    text_dropped: u64 = 0,
    requests_in_flight: u64 = 0,
    outcomes: [Outcome.count]u64 = @splat(0),
    status_class: [6]u64 = @splat(0),
    hit_duration: [duration_buckets]u64 = @splat(0),
    hit_duration_sum_us: u64 = 0,
    other_duration: [duration_buckets]u64 = @splat(0),
    other_duration_sum_us: u64 = 0,
    buffer_bytes: u64 = 0,
    buffer_pressure: u64 = 0,
    buffer_drops: u64 = 0,
    requests_aborted: u64 = 0,
    auth_allowed: u64 = 0,
    auth_denied: u64 = 0,
    auth_errors: u64 = 0,
    challenges_issued: u64 = 0,
    challenge_passes_accepted: u64 = 0,
    challenge_passes_rejected: u64 = 0,
    tunnels_open: u64 = 0,
    tunnels_joined: u64 = 0,
    tunnels_dropped: u64 = 0,
    spill_bytes: u64 = 0,
    spill_errors: u64 = 0,
    delta_responses: u64 = 0,
    delta_sent_bytes: u64 = 0,
    delta_saved_bytes: u64 = 0,
    deltas_created: u64 = 0,
    deltas_declined: u64 = 0,
};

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

// These values match zig/test/engine_abi_check.c.
comptime {
    std.debug.assert(@sizeOf(Options) == 112);
    std.debug.assert(@sizeOf(Field) == 16);
    std.debug.assert(@sizeOf(Event) == 168);
    std.debug.assert(@offsetOf(Event, "hash") == 48);
    std.debug.assert(@offsetOf(Event, "header_count") == 64);
    std.debug.assert(@offsetOf(Event, "kind") == 100);
    std.debug.assert(@offsetOf(Event, "peer_address") == 108);
    std.debug.assert(@offsetOf(Event, "peer_port") == 124);
    std.debug.assert(@offsetOf(Event, "client_address") == 128);
    std.debug.assert(@sizeOf(Response) == 40);
    std.debug.assert(@offsetOf(Response, "status") == 36);
    std.debug.assert(@sizeOf(Access) == 64);
    std.debug.assert(@offsetOf(Access, "status") == 52);
    std.debug.assert(@sizeOf(Stats) == 109 * 8);
    std.debug.assert(@offsetOf(Stats, "outcomes") == 24 * 8);
}
