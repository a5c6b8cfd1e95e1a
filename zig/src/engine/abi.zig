//! C ABI of the engine: `nc_engine_*`, `nc_request_*` and `nc_event_*`, documented in neurocache.h.
//!
//! These functions only translate pointers and errors.

const std = @import("std");
const sys = @import("../sys.zig");
const site_response_counters = @import("../shared/site_response_counters.zig");
const abi_types = @import("../shared/abi_types.zig");
const Slab = @import("../slab/slab.zig").Slab;
const Engine = @import("engine.zig").Engine;
const origins_abi = @import("origins_abi.zig");
const config_publish = @import("config_publish.zig");

const Status = abi_types.Status;

fn bytesOf(pointer: ?[*]const u8, length: u64) []const u8 {
    return if (pointer) |start| start[0..@intCast(length)] else "";
}

export fn nc_engine_create(
    slab: *Slab,
    options: *const abi_types.Options,
    out: *?*Engine,
    out_errno: ?*i32,
) Status {
    var code: i32 = 0;
    out.* = null;
    defer if (out_errno) |target| {
        target.* = code;
    };
    out.* = Engine.create(slab, options, &code) catch |err| return switch (err) {
        error.Invalid => abi_types.invalid,
        error.System => abi_types.system,
        error.NoMemory => abi_types.no_memory,
        error.TooManyReaders => abi_types.full,
    };
    return abi_types.ok;
}

export fn nc_engine_start(engine: *Engine, out_errno: ?*i32) Status {
    if (out_errno) |target| target.* = 0;
    engine.start() catch |err| return switch (err) {
        error.WrongState => abi_types.wrong_state,
        error.System => abi_types.system,
    };
    return abi_types.ok;
}

export fn nc_engine_port(engine: *const Engine) u32 {
    return engine.port;
}

export fn nc_engine_listen(
    engine: *Engine,
    host: [*:0]const u8,
    port: u32,
    inherited: ?[*]const i32,
    count: u32,
    out_errno: ?*i32,
) Status {
    if (out_errno) |target| target.* = 0;
    const sockets: []const i32 = if (inherited) |first| first[0..count] else &.{};
    const port_number = std.math.cast(u16, port) orelse return abi_types.invalid;
    engine.listen(host, port_number, sockets) catch |err| switch (err) {
        error.Invalid => return abi_types.invalid,
        error.WrongState => return abi_types.wrong_state,
        error.System => {
            if (out_errno) |target| target.* = sys.errno();
            return abi_types.system;
        },
    };
    return abi_types.ok;
}

export fn nc_engine_event_fd(engine: *const Engine) i32 {
    return engine.shared.events.event_fd;
}

export fn nc_engine_drain(engine: *Engine) Status {
    engine.drain();
    return abi_types.ok;
}

export fn nc_engine_list_listeners(engine: *const Engine, out: [*]i32, count: u32) u32 {
    return @intCast(engine.listListeners(out[0..count]));
}

export fn nc_engine_pause(engine: *Engine) Status {
    engine.pause() catch return abi_types.wrong_state;
    return abi_types.ok;
}

export fn nc_engine_resume(engine: *Engine) Status {
    engine.unpause() catch |err| return switch (err) {
        error.WrongState => abi_types.wrong_state,
        error.System => abi_types.system,
    };
    return abi_types.ok;
}

export fn nc_engine_open_http3(engine: *Engine) i32 {
    return config_publish.openHttp3(engine);
}

export fn nc_engine_close_http3(engine: *Engine) Status {
    engine.closeHttp3() catch return abi_types.wrong_state;
    return abi_types.ok;
}

export fn nc_engine_end_tunnels(engine: *Engine) void {
    engine.shared.is_ending_tunnels.store(true, .release);
}

export fn nc_engine_probe_threads(engine: *Engine, count: u32) i32 {
    return engine.probeThreads(count);
}

export fn nc_engine_stop(engine: *Engine) Status {
    engine.stop();
    return abi_types.ok;
}

export fn nc_engine_destroy(engine: ?*Engine) void {
    if (engine) |self| self.destroy();
}

export fn nc_engine_poll(engine: *Engine, out: [*]*abi_types.Event, count: u32) u32 {
    return @intCast(engine.poll(out[0..count]));
}

export fn nc_event_free(engine: *Engine, event: ?*abi_types.Event) void {
    if (event) |one| engine.freeEvent(one);
}

export fn nc_request_read(engine: *Engine, request: u64, count: u64) Status {
    return engine.read(request, count);
}

export fn nc_request_respond(
    engine: *Engine,
    request: u64,
    spec: *const abi_types.Response,
) Status {
    return engine.respond(request, spec);
}

export fn nc_request_write(engine: *Engine, request: u64, data: ?[*]const u8, length: u64) Status {
    return engine.write(request, bytesOf(data, length));
}

export fn nc_request_write_object(
    engine: *Engine,
    request: u64,
    object: u64,
    offset: u64,
    length: u64,
) Status {
    return engine.writeObject(request, object, offset, length);
}

export fn nc_request_finish(engine: *Engine, request: u64) Status {
    return engine.finish(request);
}

export fn nc_request_abort(engine: *Engine, request: u64) Status {
    return engine.abort(request);
}

export fn nc_engine_defer_wakes(engine: *Engine, is_deferred: u8) void {
    engine.defers_wakes = is_deferred != 0;
    engine.wake();
}

export fn nc_engine_wake(engine: *Engine) void {
    engine.wake();
}

export fn nc_engine_poll_access(engine: *Engine, out: [*]abi_types.Access, count: u32) u32 {
    return @intCast(engine.pollAccess(out[0..count]));
}

export fn nc_engine_read_stats(engine: *Engine, out: *abi_types.Stats) void {
    engine.readStats(out);
}

export fn nc_engine_read_site_counts(
    engine: *Engine,
    out: [*]site_response_counters.Row,
    count: u32,
) void {
    @memset(out[0..count], std.mem.zeroes(site_response_counters.Row));
    const known = @min(count, site_response_counters.row_count);
    for (engine.threads) |thread| {
        for (out[0..known], thread.worker.loop.site_rows[0..known]) |*sum, *row| sum.add(row);
    }
}

export fn nc_engine_poll_access_tail(engine: *Engine, out: [*]u8, capacity: u64) u64 {
    return engine.pollAccessTail(out[0..@intCast(capacity)]);
}

export fn nc_engine_poll_history(engine: *Engine, part: u32, out: [*]u8, capacity: u64) u64 {
    return engine.pollHistory(part, out[0..@intCast(capacity)]);
}

export fn nc_engine_set_sites(engine: *Engine, table: ?[*]const u8, length: u64) Status {
    config_publish.setSites(engine, bytesOf(table, length)) catch |err| return switch (err) {
        error.Invalid => abi_types.invalid,
        error.OutOfMemory => abi_types.no_memory,
    };
    return abi_types.ok;
}

export fn nc_engine_sites_settled(engine: *Engine) Status {
    return if (config_publish.areSitesSettled(engine)) abi_types.ok else abi_types.wrong_state;
}

const Api = extern struct {
    create: *const @TypeOf(nc_engine_create) = nc_engine_create,
    start: *const @TypeOf(nc_engine_start) = nc_engine_start,
    port: *const @TypeOf(nc_engine_port) = nc_engine_port,
    event_fd: *const @TypeOf(nc_engine_event_fd) = nc_engine_event_fd,
    drain: *const @TypeOf(nc_engine_drain) = nc_engine_drain,
    list_listeners: *const @TypeOf(nc_engine_list_listeners) = nc_engine_list_listeners,
    pause: *const @TypeOf(nc_engine_pause) = nc_engine_pause,
    @"resume": *const @TypeOf(nc_engine_resume) = nc_engine_resume,
    open_http3: *const @TypeOf(nc_engine_open_http3) = nc_engine_open_http3,
    close_http3: *const @TypeOf(nc_engine_close_http3) = nc_engine_close_http3,
    end_tunnels: *const @TypeOf(nc_engine_end_tunnels) = nc_engine_end_tunnels,
    probe_threads: *const @TypeOf(nc_engine_probe_threads) = nc_engine_probe_threads,
    stop: *const @TypeOf(nc_engine_stop) = nc_engine_stop,
    destroy: *const @TypeOf(nc_engine_destroy) = nc_engine_destroy,
    poll: *const @TypeOf(nc_engine_poll) = nc_engine_poll,
    event_free: *const @TypeOf(nc_event_free) = nc_event_free,
    read: *const @TypeOf(nc_request_read) = nc_request_read,
    respond: *const @TypeOf(nc_request_respond) = nc_request_respond,
    write: *const @TypeOf(nc_request_write) = nc_request_write,
    finish: *const @TypeOf(nc_request_finish) = nc_request_finish,
    abort: *const @TypeOf(nc_request_abort) = nc_request_abort,
    poll_access: *const @TypeOf(nc_engine_poll_access) = nc_engine_poll_access,
    read_stats: *const @TypeOf(nc_engine_read_stats) = nc_engine_read_stats,
    poll_access_tail: *const @TypeOf(nc_engine_poll_access_tail) = nc_engine_poll_access_tail,
    poll_history: *const @TypeOf(nc_engine_poll_history) = nc_engine_poll_history,
    set_sites: *const @TypeOf(nc_engine_set_sites) = nc_engine_set_sites,
    sites_settled: *const @TypeOf(nc_engine_sites_settled) = nc_engine_sites_settled,
    write_object: *const @TypeOf(nc_request_write_object) = nc_request_write_object,
    defer_wakes: *const @TypeOf(nc_engine_defer_wakes) = nc_engine_defer_wakes,
    wake: *const @TypeOf(nc_engine_wake) = nc_engine_wake,
    listen: *const @TypeOf(nc_engine_listen) = nc_engine_listen,
    origin_create: *const @TypeOf(origins_abi.nc_origin_create) = origins_abi.nc_origin_create,
    origin_secure: *const @TypeOf(origins_abi.nc_origin_secure) = origins_abi.nc_origin_secure,
    origin_allow: *const @TypeOf(origins_abi.nc_origin_allow) = origins_abi.nc_origin_allow,
    origin_close: *const @TypeOf(origins_abi.nc_origin_close) = origins_abi.nc_origin_close,
    origin_use_bucket: *const @TypeOf(origins_abi.nc_origin_use_bucket) =
        origins_abi.nc_origin_use_bucket,
    origin_read_stats: *const @TypeOf(origins_abi.nc_origin_read_stats) =
        origins_abi.nc_origin_read_stats,
    origin_set_create: *const @TypeOf(origins_abi.nc_origin_set_create) =
        origins_abi.nc_origin_set_create,
    member_set_health: *const @TypeOf(origins_abi.nc_member_set_health) =
        origins_abi.nc_member_set_health,
    member_read_state: *const @TypeOf(origins_abi.nc_member_read_state) =
        origins_abi.nc_member_read_state,
    member_restore_breaker: *const @TypeOf(origins_abi.nc_member_restore_breaker) =
        origins_abi.nc_member_restore_breaker,
    origin_share_load: *const @TypeOf(origins_abi.nc_origin_share_load) =
        origins_abi.nc_origin_share_load,
    origin_set_limit: *const @TypeOf(origins_abi.nc_origin_set_limit) =
        origins_abi.nc_origin_set_limit,
    member_take_unreported: *const @TypeOf(origins_abi.nc_member_take_unreported) =
        origins_abi.nc_member_take_unreported,
    origin_publish: *const @TypeOf(origins_abi.nc_origin_publish) = origins_abi.nc_origin_publish,
    fetch_command: *const @TypeOf(origins_abi.nc_fetch_command) = origins_abi.nc_fetch_command,
    read_site_counts: *const @TypeOf(nc_engine_read_site_counts) = nc_engine_read_site_counts,
};

const api = Api{};

export fn nc_engine_get_api() *const Api {
    return &api;
}
