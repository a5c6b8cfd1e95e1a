//! The C ABI of origins: nc_origin_*, nc_connection_*, nc_fetch_command and nc_flights_say of neurocache.h.
//!
//! Owns: translation of pointers and errors. Never: logic. All of it runs on Python's thread.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const purge = @import("../slab/purge.zig");
const client = @import("../tls/origin_tls.zig");
const origin_of = @import("../upstream/origin.zig");
const Command = @import("../shared/command.zig").Command;
const Connection = @import("../upstream/connection.zig").Connection;
const Engine = @import("core.zig").Engine;
const FlightKey = @import("../shared/cache_lock.zig").Key;
const Origin = origin_of.Origin;
const Status = types.Status;

const Text = ?[*:0]const u8;

pub export fn nc_origin_create(engine: *Engine, options: *const origin_of.Options) ?*Origin {
    const origin = Origin.create(options, engine.threads.len) catch return null;
    origin.next = engine.pools.origins;
    engine.pools.origins = origin;
    return origin;
}

pub export fn nc_origin_secure(origin: *Origin, authorities: Text, certificate: Text, key: Text) Status {
    origin.tls.load(.{ .authorities = authorities, .certificate = certificate, .key = key }) catch return types.invalid;
    return types.ok;
}

pub export fn nc_origin_allow(origin: *Origin, count: u32, is_scarce: u8) u32 {
    origin.is_scarce.store(is_scarce != 0, .seq_cst);
    origin.allowed.store(count, .seq_cst);
    return origin.alone_count.load(.seq_cst);
}

pub export fn nc_origin_close(engine: *Engine, origin: *Origin) void {
    engine.pools.close(origin);
    origin.tls.deinit();
}

pub export fn nc_origin_read_stats(origin: *const Origin, out: *origin_of.Stats) void {
    origin.readStats(out);
}

pub export fn nc_connection_create(engine: *Engine, origin: *Origin, descriptor: i32, is_tls: u8, name: Text) ?*Connection {
    const made_ms = sys.steadyMicroseconds() / 1000;
    const connection = engine.pools.create(.{ .fd = -1, .ssl = null, .origin = origin, .made_ms = made_ms }) orelse return null;
    if (is_tls != 0) connection.wire.ssl = origin.tls.begin(descriptor, name) orelse {
        engine.pools.destroy(connection);
        return null;
    };
    connection.wire.fd = descriptor;
    return connection;
}

pub export fn nc_connection_shake(connection: *Connection, out: [*]u8, length: *u32) client.Shaken {
    var said: []const u8 = "";
    defer length.* = @intCast(said.len);
    const ssl = connection.wire.ssl orelse return .done;
    // OpenSSL may have read ahead, of which no event would tell.
    connection.wire.is_readable = true;
    return client.shake(ssl, out[0..length.*], &said);
}

pub export fn nc_connection_destroy(engine: *Engine, connection: *Connection) void {
    engine.pools.destroy(connection);
}

pub export fn nc_fetch_command(engine: *Engine, fetch: u64, verb: u32, number: u64, pointer: ?*anyopaque, data: ?[*]const u8, length: u64) Status {
    const known = std.enums.fromInt(types.Verb, verb) orelse return types.invalid;
    if (pointer == null and (known == .begin or known == .connected)) return types.invalid;
    const thread = engine.threadOf(fetch) orelse return types.invalid;
    if (engine.life == .stopped) return types.not_found;
    const command = Command.create(.fetch, fetch, if (data) |start| start[0..@intCast(length)] else "") orelse return types.no_memory;
    command.verb = known;
    command.count = number;
    command.handle = @intFromPtr(pointer);
    engine.post(thread, &command.node);
    return types.ok;
}

pub export fn nc_flights_say(engine: *Engine, word: u32, number: u64, key_start: [*]const u8, length: u64) i64 {
    const shared = &engine.shared;
    const flights = &shared.flights;
    // The slab may be closed by now, and no thread listens.
    if (engine.life == .stopped) return -1;
    const text = key_start[0..@intCast(length)];
    const key = FlightKey{ .flight = engine.slab.hashKey(text).lo, .page = engine.slab.hashKey(purge.primaryOf(text)).lo };
    const now_ms = sys.steadyMicroseconds() / 1000;
    switch (std.enums.fromInt(types.Word, word) orelse return -1) {
        .go_alone => shared.check_every.store(number, .monotonic),
        .begin_era => return shared.era.fetchAdd(1, .release) +% 1,
        .mark => flights.mark.store(number, .seq_cst),
        .purging => flights.is_purging.store(number != 0, .seq_cst),
        .holdings => shared.holdings.store(@ptrFromInt(number), .release),
        .hold => flights.hold(key),
        .let_go => flights.letGo(key),
        .follow => return @intCast(flights.follow(key) orelse return -1),
        .take_over => _ = flights.land(key),
        .is_flying => return @intFromBool(flights.isFlying(key)),
        .remember_uncacheable => flights.rememberUncacheable(key, now_ms),
        .forget_uncacheable => flights.forgetUncacheable(key, now_ms),
        .uncacheable_for => return @intCast(flights.uncacheableForMs(key, now_ms)),
        .encoder_bytes => {
            shared.buffer_budget.encoder_bytes.store(number, .monotonic);
            var drops: u64 = 0;
            for (engine.threads) |thread| drops += @atomicLoad(u64, &thread.worker.turn.stats.buffer_drops, .monotonic);
            return @intCast(drops);
        },
    }
    return 0;
}
