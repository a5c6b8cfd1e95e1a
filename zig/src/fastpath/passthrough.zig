//! A response that is not stored, on its way to one client.
//!
//! Owns: the way between the two sockets, of which the slower one sets the pace; and that a request which changes
//! something is answered here only where the cache has nothing that it spoils (RFC 9111 section 4.4).

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const asking = @import("../rules/implicit_vary.zig");
const catalog = @import("../slab/catalog.zig");
const fetch_of = @import("../upstream/fetch.zig");
const errand_of = @import("fast_miss.zig");
const reply = @import("response_head.zig");
const report = @import("miss_report.zig");
const verdict_of = @import("response_template.zig");
const Cloud = errand_of.Cloud;
const Errand = errand_of.Errand;
const FlightKey = @import("../shared/cache_lock.zig").Key;
const Hash = @import("../arena/object.zig").Hash;
const Request = @import("../http/request.zig").Request;
const Socket = @import("../downstream/socket.zig").Socket;
const Text = @import("../proxy/head_writer.zig").Text;

/// A client that keeps an origin waiting for longer has its connection only while nobody else needs one.
const dawdle_ms = 2000;
const look_interval_ms = 500;
const short_bytes_max = 16384;

pub fn begin(errand: *Errand, request: *const Request, verdict: *const verdict_of.Verdict, case: verdict_of.Case, moments: *const verdict_of.Moments) Cloud!void {
    const turn = errand.turn();
    const fetch = errand.fetch.?;
    const head = &fetch.reading.head;
    // The origin was not told what the client has.
    if (errand.is_leader and request.has(.if_none_match)) return error.Unsure;
    if (case.kind == .pass_invalidating and !try isUnknown(errand)) return error.Unsure;
    if (fetch.phase != .done) try errand.countAsLong();
    var lines = Text{ .out = &errand.errands.shown };
    try verdict.putLines(&lines, head.lines, .{ .is_passed = true }, turn.dateText());
    const answer = if (errand.forward == .method)
        try reply.makeAnswer(errand, &lines, head.status, .BYPASS, &.{})
    else
        try reply.makeAnswer(errand, &lines, head.status, .MISS, &.{ "; detail=", case.reason });
    const is_bodiless = head.status == 204 or head.status == 304;
    if (!is_bodiless) answer.answer.length = head.content_length orelse types.length_unknown;
    if (fetch.reading.body.items.len > 0) answer.answer.flags = types.AnswerFlag.more;
    if (case.kind == .pass_uncacheable) turn.shared.flights.rememberUncacheable(errand.key, turn.now_ms);
    errand.land(.fetch_alone);
    report.tell(errand, answer, moments, case.reason);
    if (isShort(errand)) {
        var body = fetch.reading.body;
        defer body.deinit(std.heap.c_allocator);
        fetch.reading.body = .empty;
        answer.whole_body = body.items;
        errand.retire();
        return errand.give(answer);
    }
    errand.stage = .passing;
    fetch.openWindow();
    fetch.alarm_ms = fetch_of.never;
    errand.give(answer);
    goOn(errand);
    if (errand.fetch) |going| going.wake();
}

/// Most pages: all of it is here, and leaves in one piece with its head.
fn isShort(errand: *const Errand) bool {
    const reading = &errand.fetch.?.reading;
    const is_whole = errand.fetch.?.phase == .done and reading.head.content_length == reading.body.items.len;
    return is_whole and reading.body.items.len <= short_bytes_max and Socket.of(errand.exchange.link) != null;
}

/// More of the body has come, or its end, or the client has had its time.
pub fn goOn(errand: *Errand) void {
    const fetch = errand.fetch.?;
    const body = &fetch.reading.body;
    const is_done = fetch.phase == .done;
    if (body.items.len > 0 or is_done) {
        const command = errand.command(if (body.items.len > 0) .write else .finish, body.items) catch return cut(errand);
        command.is_last = is_done;
        fetch.lent += body.items.len;
        body.clearAndFree(std.heap.c_allocator);
        if (is_done) errand.retire();
        errand.give(command);
        if (is_done) return;
    }
    if (fetch.phase == .failed) return cut(errand);
    if (!fetch.isHeld() or fetch.hasAlarm()) return;
    const is_needed = errand.origin.is_scarce.load(.monotonic) and errand.turn().now_ms - fetch.moved_ms > dawdle_ms;
    if (!is_needed) return fetch.setAlarm(look_interval_ms);
    types.bump(&fetch.stats().taken_from_clients, 1);
    cut(errand);
}

/// The client has taken most of what was waiting for it.
pub fn makeRoom(errand: *Errand) void {
    const fetch = errand.fetch orelse return;
    fetch.lent = 0;
    fetch.openWindow();
    fetch.wake();
}

/// The client must not take what it got for the whole.
fn cut(errand: *Errand) void {
    errand.retire();
    errand.give(errand.command(.abort, "") catch @panic("out of memory aborting a response"));
}

/// Whether nothing is stored for the URL or on its way, by either scheme and however it is asked for: the twin of
/// `all_keys` in neuro/cache/key.py. Flights first: what one stores is there before it lands.
fn isUnknown(errand: *const Errand) Cloud!bool {
    const turn = errand.turn();
    const own = errand.primaryKey();
    const rest = own[std.mem.indexOf(u8, own, "://").?..];
    const flights = &turn.shared.flights;
    var room = Text{ .out = &errand.errands.shown };
    var keys: [4][]const u8 = undefined;
    var hashes: [4]Hash = undefined;
    for (&keys, &hashes, 0..) |*key, *hash, number| {
        const start = room.at;
        try room.putAll(&.{ if (number < 2) "http" else "https", rest, if (number % 2 == 0) "" else asking.mark });
        key.* = room.written()[start..];
        hash.* = turn.slab.hashKey(key.*);
        // These loads from memory would be a fiftieth of all, one after the other.
        turn.slab.index.prefetch(hash.lo);
        @prefetch(&flights.pages[hash.lo % flights.pages.len], .{});
        @prefetch(&turn.slab.journal.departed.words[hash.lo % turn.slab.journal.departed.words.len], .{});
    }
    for (keys, hashes) |key, hash| {
        const page = FlightKey{ .flight = hash.lo, .page = hash.lo };
        if (flights.isFlying(page) or flights.isHeld(page) or !catalog.isGoneForGood(turn.slab, hash, key)) return false;
    }
    return true;
}
