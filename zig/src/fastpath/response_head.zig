//! Builds the response head for a fast-path miss.
//!
//! Adds Cache-Status (RFC 9211) and creates the command that starts the response. Framing is added
//! later. Mirrors neuro/proxy/site_response_sender.py.

const types = @import("../shared/abi_types.zig");
const fast_miss = @import("miss_context.zig");
const report = @import("miss_report.zig");
const Fallback = fast_miss.Fallback;
const Command = @import("../shared/python_command.zig").Command;
const FastMiss = fast_miss.FastMiss;
const Timestamps = @import("response_template.zig").Timestamps;
const Object = @import("../arena/object_layout.zig").Object;
const SiteFlag = @import("../rules/site_table.zig").Flag;
const Text = @import("../proxy/head_writer.zig").Text;

pub const Outcome = enum(u8) {
    MISS = types.Outcome.miss,
    REVALIDATED = types.Outcome.revalidated,
    BYPASS = types.Outcome.bypass,
};

/// Create the response command. `lines` holds the headers, and `last` the final parameters of
/// Cache-Status.
pub fn makeResponse(miss: *const FastMiss, lines: *Text, status: u16, outcome: Outcome, last: []const []const u8) Fallback!*Command {
    try lines.putAll(&.{ "Cache-Status: NeuroCache; fwd=", @tagName(miss.forward), "; fwd-status=" });
    try lines.putNumber(miss.fetch.?.reading.head.status);
    for (last) |part| try lines.put(part);
    try lines.put("\r\n");
    if (miss.site.flags & SiteFlag.x_cache != 0) try lines.putLine("X-Cache", @tagName(outcome));
    const command = try miss.command(.respond, lines.written());
    command.response = .{
        .headers = null,
        .headers_length = 0,
        .object = 0,
        .offset = 0,
        .length = types.length_unknown,
        .status = status,
        .outcome = @backingInt(outcome),
        .flags = 0,
    };
    return command;
}

/// Create the command for a response that is about to be stored. `lines` holds its headers.
pub fn makeStored(miss: *const FastMiss, lines: *Text, status: u16, outcome: Outcome, age_s: u64) Fallback!*Command {
    try lines.put("Age: ");
    try lines.putNumber(age_s);
    try lines.put("\r\n");
    return makeResponse(miss, lines, status, outcome, &.{"; stored"});
}

/// Send the response from a stored object, which the caller has pinned for it.
pub fn sendStored(miss: *FastMiss, command: *Command, object: *Object, timestamps: *const Timestamps, reason: []const u8) void {
    command.object = object;
    command.response.object = miss.loop().slab.handleOf(object);
    if (command.response.status == 304) command.response.length = 0;
    // Report while the lock is held: the next holder may change the object's timestamps.
    report.emit(miss, command, timestamps, reason);
    miss.releaseLock(if (object.expires() > timestamps.response_time_s) .retry_lookup else .fetch_separately);
    miss.retire();
    miss.execute(command);
}
