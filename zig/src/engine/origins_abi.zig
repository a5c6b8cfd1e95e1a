//! C ABI for origins, origin sets and fetches, documented in neurocache.h.
//!
//! These functions run on Python's thread and only translate pointers and errors.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const origin_state = @import("../upstream/origin_state.zig");
const origin_set = @import("../upstream/origin_set.zig");
const encoding = @import("../encoding.zig");
const s3 = @import("../upstream/s3.zig");
const Address = @import("../upstream/dial.zig").Address;
const Engine = @import("engine.zig").Engine;
const Origin = origin_state.Origin;
const OriginSet = origin_set.OriginSet;
const Status = abi_types.Status;

const Text = ?[*:0]const u8;

pub export fn nc_origin_create(engine: *Engine, options: *const origin_state.Options) ?*Origin {
    const origin = Origin.create(options, engine.threads.len) catch return null;
    origin.next = engine.pools.origins;
    engine.pools.origins = origin;
    return origin;
}

pub export fn nc_origin_share_load(origin: *Origin, other: *const Origin) void {
    origin.in_flight = other.in_flight;
}

pub export fn nc_origin_set_limit(origin: *Origin, connections_max: u32, is_configured: u8) void {
    origin.setLimit(connections_max, is_configured != 0);
}

pub export fn nc_origin_secure(
    origin: *Origin,
    authorities: Text,
    certificate: Text,
    key: Text,
    name: Text,
) Status {
    origin.tls.load(
        .{ .authorities = authorities, .certificate = certificate, .key = key },
        std.mem.span(name),
    ) catch return abi_types.invalid;
    return abi_types.ok;
}

pub export fn nc_origin_publish(
    origin: *Origin,
    addresses: [*]const Address,
    length: u64,
    ttl_ms: u64,
) void {
    const expires_ms = if (ttl_ms == 0) 0 else sys.monotonicMicroseconds() / 1000 +| ttl_ms;
    origin.addresses.publish(addresses[0..@intCast(length / @sizeOf(Address))], expires_ms);
}

pub export fn nc_origin_allow(origin: *Origin, count: u32, is_scarce: u8) u32 {
    origin.is_scarce.store(is_scarce != 0, .seq_cst);
    return origin.slots.synchronize(count);
}

pub export fn nc_origin_close(engine: *Engine, origin: *Origin) void {
    engine.pools.close(origin);
    if (origin.options.is_tls != 0) origin.addresses.publish(&.{}, 0);
    origin.tls.deinit();
}

pub export fn nc_origin_use_bucket(origin: *Origin, bytes: [*]const u8, length: u64) Status {
    const encoded = bytes[0..@intCast(length)];
    _ = encoding.decode(s3.Bucket, encoded, .failing) catch return abi_types.invalid;
    origin.bucket.replace(encoded) catch return abi_types.no_memory;
    return abi_types.ok;
}

pub export fn nc_origin_read_stats(origin: *const Origin, out: *origin_state.Stats) void {
    origin.readStats(out);
}

pub export fn nc_origin_set_create(
    engine: *Engine,
    options: *const origin_set.Options,
    members: [*]const origin_set.MemberOptions,
    count: u32,
) ?*OriginSet {
    const set = OriginSet.create(options, members[0..count]) catch return null;
    set.next = engine.pools.sets;
    engine.pools.sets = set;
    return set;
}

pub export fn nc_member_set_health(
    set: *OriginSet,
    index: u32,
    health: origin_set.Health,
    now_ms: u64,
) void {
    set.setHealth(index, health, now_ms);
}

pub export fn nc_member_read_state(
    set: *OriginSet,
    index: u32,
    now_ms: u64,
    out: *origin_set.MemberState,
) void {
    out.* = set.readMember(index, now_ms);
}

pub export fn nc_member_restore_breaker(
    set: *OriginSet,
    index: u32,
    failure_count: u32,
    backoff: u32,
    wait_ms: u64,
    now_ms: u64,
) void {
    set.mutex.lock();
    defer set.mutex.unlock();
    set.members[index].breaker.restore(failure_count, backoff, wait_ms, now_ms);
}

pub export fn nc_member_take_unreported(
    set: *OriginSet,
    index: u32,
    outcome: origin_set.Outcome,
) u32 {
    return set.takeUnreported(index, outcome);
}

pub export fn nc_fetch_command(
    engine: *Engine,
    fetch: u64,
    fetch_command: u32,
    number: u64,
    pointer: ?*anyopaque,
    data: ?[*]const u8,
    length: u64,
) Status {
    const known = std.enums.fromInt(abi_types.FetchCommand, fetch_command) orelse {
        return abi_types.invalid;
    };
    if (pointer == null and known == .begin) return abi_types.invalid;
    const thread = engine.threadOf(fetch) orelse return abi_types.invalid;
    if (engine.state == .stopped) return abi_types.not_found;
    const payload = if (data) |start| start[0..@intCast(length)] else "";
    const command = engine.createCommand(.fetch, fetch, payload) orelse return abi_types.no_memory;
    command.fetch_command = known;
    command.count = number;
    command.handle = @intFromPtr(pointer);
    engine.post(thread, &command.node);
    return abi_types.ok;
}
