//! The life of an errand, from its request to its answer: the sunny day of a miss.
//!
//! Owns: which step follows on which event. Never: a rule, or anything that has gone wrong. Each step may find that the
//! case is not plain, which is an error here and means one thing: Python takes over (fast_miss.zig).
//!
//!     asking    its route is looked up, its body gathered        eligibility.zig
//!     fetching  its verdict is looked up, and carried out        cache_fill.zig, passthrough.zig
//!     passing   a body goes on at the client's pace

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/events.zig");
const exchange_of = @import("../proxy/exchange.zig");
const departure = @import("eligibility.zig");
const errand_of = @import("fast_miss.zig");
const passing = @import("passthrough.zig");
const route_of = @import("request_template.zig");
const storing = @import("cache_fill.zig");
const verdict_of = @import("response_template.zig");
const Cloud = errand_of.Cloud;
const Command = @import("../shared/command.zig").Command;
const Errand = errand_of.Errand;
const Errands = errand_of.Errands;
const Fetch = @import("../upstream/fetch.zig").Fetch;
const Request = @import("../http/request.zig").Request;
const Text = @import("../proxy/head_writer.zig").Text;

/// A client that takes longer for its body may want to hear the origin before it says more.
const upload_ms = 250;

/// Takes the events of the thread's own requests. What no errand wants goes on to Python, in its order.
pub fn takeEvents(errands: *Errands) void {
    const turn = &errands.worker.turn;
    while (events.takeOwn(turn)) |blob| {
        const exchange = blob.exchange.?;
        const is_present = exchange.request == blob.event.request;
        if (blob.event.kind == types.EventKind.request) {
            if (is_present) if (Errand.create(errands, blob)) |errand| {
                if (!events.isWholeBodyNext(turn, exchange)) advance(errand);
                continue;
            };
        } else if (if (is_present) exchange.errand else blob.errand) |found| {
            if (take(@ptrCast(@alignCast(found)), blob)) continue;
        }
        events.passOn(turn, blob);
    }
}

/// Python's answer to a question.
pub fn learn(errands: *Errands, command: *Command) void {
    const said = command.data();
    if (command.count > said.len) return;
    const entry = errands.memory.learn(said[0..command.count], said[command.count..]) orelse return;
    while (entry.waiting.popFirst()) |node| {
        const errand: *Errand = @fieldParentPtr("in_waiting", node);
        errand.awaited = null;
        advance(errand);
    }
}

/// False: the event is for Python.
fn take(errand: *Errand, blob: *events.Blob) bool {
    switch (blob.event.kind) {
        types.EventKind.body => takeUpload(errand, blob),
        types.EventKind.writable => passing.makeRoom(errand),
        else => {
            // Others may wait for what it fetches.
            if (errand.stage == .fetching and errand.is_leader) errand.handOver();
            const is_pythons = errand.is_handed_over;
            errand.destroy();
            if (is_pythons) return false;
            blob.place.giveBack();
        },
    }
    blob.destroy();
    return true;
}

fn takeUpload(errand: *Errand, blob: *events.Blob) void {
    const was_full = blob.exchange.?.seen.bodies_out.fetchSub(1, .seq_cst) == exchange_of.bodies_out_max;
    if (was_full) errand.give(errand.command(.resume_body, "") catch @panic("out of memory resuming a body"));
    if (errand.is_upload_whole) return;
    const bytes = blob.event.data.?[0..blob.event.data_length];
    errand.upload.appendSlice(std.heap.c_allocator, bytes) catch @panic("out of memory buffering a request body");
    errand.is_upload_whole = blob.event.flags & types.EventFlag.last != 0;
    if (errand.is_upload_whole) advance(errand);
}

fn listen(fetch: *Fetch) void {
    advance(@ptrCast(@alignCast(fetch.context.?)));
}

fn advance(errand: *Errand) void {
    if (!errand.isPresent() or errand.awaited != null) return;
    switch (errand.stage) {
        .asking => ask(errand) catch errand.handOver(),
        .fetching => judge(errand) catch errand.handOver(),
        .passing => passing.goOn(errand),
        .over => {},
    }
}

fn ask(errand: *Errand) Cloud!void {
    const errands = errand.errands;
    const request = errand.request;
    errand.era = errands.era();
    errand.site = errand.turn().sites.find(request.authority.slice());
    const route = try route_of.find(errand, request) orelse return;
    if (errand.fetch) |fetch| {
        if (fetch.origin != route.origin or (!errand.is_upload_whole and !fetch.hasAlarm())) return error.Unsure;
    } else {
        errand.origin = route.origin;
        errand.fetch = try errands.fetches.create(route.origin, listen);
        errand.fetch.?.context = errand;
        if (!errand.is_upload_whole) errand.fetch.?.setAlarm(upload_ms);
    }
    if (errand.is_upload_whole) try departure.depart(errand, request, &route);
}

fn judge(errand: *Errand) Cloud!void {
    const turn = errand.turn();
    const fetch = errand.fetch.?;
    if (fetch.phase == .failed or errand.era != errand.errands.era()) return error.Unsure;
    const request = errand.request;
    // Whole seconds that passed: two readings of a clock of seconds would add one at each tick.
    const elapsed_s = (turn.now_us -| fetch.started_us) / std.time.us_per_s;
    var moments = verdict_of.Moments{ .request_time_s = turn.wall_s - elapsed_s, .response_time_s = turn.wall_s };
    if (!try inform(errand, request, moments) or !fetch.hasHead()) return;
    const head = &fetch.reading.head;
    const room = &errand.errands.known;
    const renewed = if (head.status == 304 and errand.stale != null) try storing.readStale(errand.stale.?, room) else null;
    const verdict = try verdict_of.find(errand, request, head, renewed, &moments) orelse return;
    // Of such a one the rules say more than its way to speak tells.
    if (request.method == .get and head.content_length orelse 0 > verdict.object_bytes_max) return error.Unsure;
    const times = try verdict.terms.apply(&moments);
    const judged = storing.Judged{ .verdict = &verdict, .moments = &moments, .times = times, .case = verdict.caseOf(times, turn.wall_s) };
    switch (judged.case.kind) {
        .python => return error.Unsure,
        .pass, .pass_uncacheable, .pass_invalidating => try passing.begin(errand, request, &verdict, judged.case, &moments),
        .store => {
            if (!errand.is_leader) return error.Unsure;
            if (renewed) |known| return storing.renew(errand, request, &judged, room[0..known.lines.len]);
            if (try storing.hasBody(errand, verdict.object_bytes_max)) try storing.store(errand, request, &judged);
        },
    }
}

/// Passes interim responses on (RFC 9110 section 15.2). False: the errand waits for Python, or its client has left.
fn inform(errand: *Errand, request: *const Request, now: verdict_of.Moments) Cloud!bool {
    const reading = &errand.fetch.?.reading;
    while (reading.interims.items.len > 0) : (reading.dropInterim()) {
        const head = &reading.interims.items[0];
        if (head.status == 100) continue;
        var moments = now;
        const verdict = try verdict_of.find(errand, request, head, null, &moments) orelse return false;
        var lines = Text{ .out = &errand.errands.shown };
        try verdict_of.putChosen(&lines, head.lines, verdict.actions, .{ .is_passed = true });
        const command = try errand.command(.inform, lines.written());
        command.status = head.status;
        errand.give(command);
    }
    return errand.isPresent();
}
