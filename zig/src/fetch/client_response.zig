//! Builds and sends the response head of a miss, with Cache-Status (RFC 9211).
//!
//! downstream/response_commands.zig adds the framing and the site's delivery headers.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const http = @import("../http/headers.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const statuses = @import("../http/methods_and_statuses.zig");
const validation = @import("../http/caching/validation.zig");
const head_writer = @import("../proxy/head_writer.zig");
const cache_entry = @import("cache_entry.zig");
const report = @import("report.zig");
const Command = @import("../shared/python_command.zig").Command;
const Handover = @import("miss.zig").Handover;
const Headers = http.Headers;
const Miss = @import("miss.zig").Miss;
const Object = @import("../arena/object_layout.zig").Object;
const Scratch = @import("../http/scratch.zig").Scratch;
const SiteFlag = @import("../rules/site_table.zig").Flag;
const Spec = @import("../slab/fill.zig").Spec;

/// Well below the size of a thread's output buffer.
const head_bytes_max = 32768;
const content_length = http.staticNames(&.{"content-length"});

/// The cache status, named as in X-Cache.
pub const Outcome = enum(u8) {
    MISS = types.Outcome.miss,
    REVALIDATED = types.Outcome.revalidated,
    COLLAPSED = types.Outcome.collapsed,
    BYPASS = types.Outcome.bypass,
};

/// Create the command that starts a response. `parameter` ends its Cache-Status.
pub fn head(miss: *const Miss, scratch: *Scratch, outcome: Outcome, status: u16, headers: Headers, parameter: []const u8) Handover!*Command {
    const origin_status = if (miss.fetch) |fetch| try scratch.print("; fwd-status={d}", .{fetch.reading.head.status}) else "";
    const cache_status = try scratch.concat(&.{ head_writer.cache_name ++ "; fwd=", @tagName(miss.forward), origin_status, parameter });
    var all = try (try headers.without(scratch, .{content_length})).extend(scratch, &.{.{ .name = "Cache-Status", .value = cache_status }});
    if (miss.snapshot.site.flags & SiteFlag.x_cache != 0) all = try all.replace(scratch, .{ .name = "X-Cache", .value = @tagName(outcome) });
    const lines = try all.serialize(scratch);
    if (lines.len > head_bytes_max) return error.Unsupported;
    const command = try miss.command(.respond, lines);
    command.response = std.mem.zeroInit(types.Response, .{ .length = types.length_unknown, .status = status, .outcome = @backingInt(outcome) });
    return command;
}

/// Create the command for a response that is about to be stored. `headers` may have lines that are only
/// for this client.
pub fn headOfStored(miss: *const Miss, scratch: *Scratch, outcome: Outcome, headers: Headers, spec: *const Spec) Handover!*Command {
    return conditionalHead(miss, scratch, outcome, spec.status, headers, spec.born, "; stored");
}

/// Like `head`, with Age, and as a 304 if the client's preconditions match.
fn conditionalHead(miss: *const Miss, scratch: *Scratch, outcome: Outcome, status: u16, headers: Headers, born_s: u64, parameter: []const u8) Handover!*Command {
    const now_s = miss.loop().wall_s;
    const request = &miss.snapshot.request;
    var is_not_modified = statuses.isSuccessful(status) and (request.has(.if_none_match) or request.has(.if_modified_since));
    if (is_not_modified) {
        var validators = validation.Validators.of(headers, @intCast(now_s));
        validators.date_s = validators.date_s orelse @intCast(now_s);
        is_not_modified = validation.isNotModified(miss.request.message.headers, validators, @intCast(now_s));
    }
    var sent = if (is_not_modified) try validation.notModifiedHeaders(scratch, headers) else headers;
    sent = try sent.without(scratch, .{http.staticNames(&.{"age"})});
    sent = try sent.extend(scratch, &.{.{ .name = "Age", .value = try scratch.print("{d}", .{now_s -| born_s}) }});
    return head(miss, scratch, outcome, if (is_not_modified) 304 else status, sent, parameter);
}

/// Send the response from the object that this miss has stored or is filling, and wake the waiters.
pub fn sendStored(miss: *Miss, command: *Command, object: *Object, reason: []const u8) void {
    const loop = miss.loop();
    attachBody(miss, command, object);
    report.recordResponse(miss, command, reason);
    const is_fresh = object.expires() > loop.wall_s;
    if (is_fresh) loop.shared.cache_locks.forgetUncacheable(miss.lock_key, loop.now_ms);
    miss.releaseLock(if (is_fresh) .retry_lookup else .fetch_separately);
    miss.execute(command);
}

/// Send the response that another request has fetched, and finish.
pub fn sendCollapsed(miss: *Miss, scratch: *Scratch, object: *Object) Handover!void {
    const loop = miss.loop();
    const command = try conditionalHead(miss, scratch, .COLLAPSED, object.status(), try cache_entry.readHeaders(scratch, object), object.born(), "; collapsed");
    attachBody(miss, command, object);
    if (object.state() == .live) loop.slab.touch(object);
    types.bump(&loop.stats.hits_native, 1);
    miss.finish();
    miss.execute(command);
}

fn attachBody(miss: *const Miss, command: *Command, object: *Object) void {
    const slab = miss.loop().slab;
    slab.pin(object);
    command.object = object;
    command.response.object = slab.handleOf(object);
    if (command.response.status == 304) command.response.length = 0;
}

/// Forward the interim responses that have arrived (RFC 9110 section 15.2).
pub fn sendInterim(miss: *Miss, scratch: *Scratch) Handover!void {
    const reading = &miss.fetch.?.reading;
    while (reading.interims.items.len > 0) : (reading.dropInterim()) {
        const interim = &reading.interims.items[0];
        if (interim.status == 100) continue;
        if (interim.lines.len > head_bytes_max) return error.Unsupported;
        const headers = try forwarding.withoutOriginHop(scratch, try .parse(scratch, interim.lines));
        const command = try miss.command(.inform, try (try headers.without(scratch, .{content_length})).serialize(scratch));
        command.status = interim.status;
        miss.execute(command);
    }
}
