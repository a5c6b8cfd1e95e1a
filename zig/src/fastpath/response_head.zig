//! The head that the client of an errand gets.
//!
//! Owns: the lines that say what the cache did (RFC 9211), and the command that begins the answer. The twin of
//! neuro/proxy/responder.py, for what the engine fetches by itself. Never: framing.

const types = @import("../shared/abi_types.zig");
const errand_of = @import("fast_miss.zig");
const report = @import("miss_report.zig");
const Cloud = errand_of.Cloud;
const Command = @import("../shared/command.zig").Command;
const Errand = errand_of.Errand;
const Moments = @import("response_template.zig").Moments;
const Object = @import("../arena/object.zig").Object;
const SiteFlag = @import("../rules/sites.zig").Flag;
const Text = @import("../proxy/head_writer.zig").Text;

pub const Outcome = enum(u8) {
    MISS = types.Outcome.miss,
    REVALIDATED = types.Outcome.revalidated,
    BYPASS = types.Outcome.bypass,
};

/// `lines` has those of the response; `last` is what Cache-Status ends with.
pub fn makeAnswer(errand: *const Errand, lines: *Text, status: u16, outcome: Outcome, last: []const []const u8) Cloud!*Command {
    try lines.putAll(&.{ "Cache-Status: NeuroCache; fwd=", @tagName(errand.forward), "; fwd-status=" });
    try lines.putNumber(errand.fetch.?.reading.head.status);
    for (last) |part| try lines.put(part);
    try lines.put("\r\n");
    if (errand.site.flags & SiteFlag.x_cache != 0) try lines.putLine("X-Cache", @tagName(outcome));
    const command = try errand.command(.answer, lines.written());
    command.answer = .{
        .fields = null,
        .fields_length = 0,
        .object = 0,
        .offset = 0,
        .length = types.length_unknown,
        .status = status,
        .outcome = @backingInt(outcome),
        .flags = 0,
    };
    return command;
}

/// The answer from a response that is about to be stored, whose lines are written.
pub fn makeStored(errand: *const Errand, lines: *Text, status: u16, outcome: Outcome, age_s: u64) Cloud!*Command {
    try lines.put("Age: ");
    try lines.putNumber(age_s);
    try lines.put("\r\n");
    return makeAnswer(errand, lines, status, outcome, &.{"; stored"});
}

/// It is stored, and pinned for the answer.
pub fn giveStored(errand: *Errand, answer: *Command, object: *Object, moments: *const Moments, reason: []const u8) void {
    answer.object = object;
    answer.answer.object = errand.turn().slab.handleOf(object);
    if (answer.answer.status == 304) answer.answer.length = 0;
    // While it leads: the next leader may give the object other times.
    report.tell(errand, answer, moments, reason);
    errand.land(if (object.expires() > moments.response_time_s) .look_again else .fetch_alone);
    errand.retire();
    errand.give(answer);
}
