//! What Python hears of errands that it has had no part in.
//!
//! Owns: which ones are told, and the bytes of a report; its reader is neuro/fastpath/shadow_check.py. All are told while
//! there are few, and a sample where there are many, with how many it stands for. Each that the access log shows is, and
//! each that Python is to judge again; that one has all that was sent, answered and stored.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/events.zig");
const errand_of = @import("fast_miss.zig");
const Cloud = errand_of.Cloud;
const Command = @import("../shared/command.zig").Command;
const Errand = errand_of.Errand;
const Moments = @import("response_template.zig").Moments;
const Object = @import("../arena/object.zig").Object;
const Text = @import("../proxy/head_writer.zig").Text;

const allocator = std.heap.c_allocator;

/// A thread tells of one errand in this time, and of so many at once after a pause: a hundredth of Python's time.
const report_interval_ms = 20;
const burst_count = 100;
/// In a flood, where one stands for many, no more often than this.
const flood_interval_ms = 100;
/// What Python has not taken yet; it may be held up.
const open_count_max = 4096;
const numbers_bytes = 256;

/// Whether Python judges this one again; before anything stored is changed.
pub fn chooseForCheck(errand: *Errand) Cloud!void {
    const errands = errand.errands;
    if (errands.check_countdown > 0) {
        errands.check_countdown -= 1;
        return;
    }
    errands.check_countdown = errand.turn().shared.check_every.load(.monotonic) -| 1;
    var room = Text{ .out = try allocator.alloc(u8, sizeOf(errand.stale)) };
    defer allocator.free(room.out);
    try putObject(&room, errand.stale);
    errand.evidence = try allocator.dupe(u8, room.written());
}

/// The answer is about to begin. Takes the request's event, where there is a report.
pub fn tell(errand: *Errand, answer: *Command, moments: *const Moments, reason: []const u8) void {
    const errands = errand.errands;
    const turn = errand.turn();
    const fetch = errand.fetch.?;
    types.bump(&fetch.stats().alone, 1);
    errands.unreported += 1;
    const debt_ms = @max(errands.report_debt_ms, turn.now_ms);
    const is_sampled = debt_ms < turn.now_ms + burst_count * report_interval_ms;
    const blob = errand.blob.?;
    if (!is_sampled and errand.evidence == null and blob.event.serial == types.serial_unlogged) return;
    if (turn.shared.report_count.load(.monotonic) >= open_count_max) return;
    blob.ownNote(writeNote(errand, answer, moments, reason, if (is_sampled) errands.unreported else 0) catch return);
    if (is_sampled) {
        errands.report_debt_ms = debt_ms + std.math.clamp(errands.unreported, report_interval_ms, flood_interval_ms);
        errands.unreported = 0;
    }
    blob.event.kind = types.EventKind.report;
    _ = turn.shared.report_count.fetchAdd(1, .monotonic);
    errand.blob = null;
    turn.shared.events.push(&blob.node);
}

fn writeNote(errand: *const Errand, answer: *Command, moments: *const Moments, reason: []const u8, weight: u32) Cloud![]const u8 {
    const fetch = errand.fetch.?;
    const head = &fetch.reading.head;
    const evidence_bytes = if (errand.evidence) |stale| stale.len + errand.sentHead().len + answer.length + sizeOf(answer.object) else 0;
    var note = Text{ .out = try allocator.alloc(u8, numbers_bytes + reason.len + head.lines.len + evidence_bytes) };
    errdefer allocator.free(note.out);
    for ([_]u64{
        @intFromPtr(errand.origin),        errand.era & std.math.maxInt(u32),
        weight,                            fetch.first_byte_us,
        head.status,                       head.minor_version,
        answer.answer.status,              answer.answer.outcome,
        @backingInt(errand.forward),       @intFromBool(answer.object != null),
        @intFromBool(errand.may_collapse), moments.request_time_s,
        moments.response_time_s,           @intFromBool(errand.evidence != null),
    }) |number| try note.putWide(number);
    try note.putText(reason);
    try note.putText(head.lines);
    try note.put(errand.evidence orelse return note.written());
    try putObject(&note, answer.object);
    try note.putText(errand.sentHead());
    try note.putText(answer.data());
    return note.written();
}

fn sizeOf(object: ?*const Object) usize {
    return numbers_bytes + if (object) |one| one.headLength() else 0;
}

/// An empty key: there is none.
fn putObject(out: *Text, found: ?*const Object) Cloud!void {
    const object = found orelse return out.putText("");
    for ([_][]const u8{ object.key(), object.fields(), object.fields304(), object.meta(), object.etag() }) |text| try out.putText(text);
    for ([_]u64{
        object.status(),               object.bodyLength(),   object.born(),         object.expires(),
        object.staleWhileRevalidate(), object.staleIfError(), object.lastModified(), object.flags(),
    }) |number| try out.putWide(number);
}
