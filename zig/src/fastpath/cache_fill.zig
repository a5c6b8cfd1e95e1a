//! A response goes into the slab, or a stored one gets new times.
//!
//! Owns: that write, in one step and only when all of the body is here: nobody follows such a fill, and until it has
//! succeeded nothing has been said or changed, so that Python can still take everything over. That is also what happens
//! to long and slow bodies, when the slab would have to wait, and after any purge. Never: whether to store.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const response = @import("../http/response_parser.zig");
const conditional = @import("../http/conditional.zig");
const object_of = @import("../arena/object.zig");
const bodies = @import("../slab/body_io.zig");
const catalog = @import("../slab/catalog.zig");
const fill = @import("../slab/fill.zig");
const moment = @import("../proxy/date_rebase.zig");
const variant = @import("../proxy/variant.zig");
const fetch_of = @import("../upstream/fetch.zig");
const errand_of = @import("fast_miss.zig");
const meta_of = @import("entry_meta.zig");
const reply = @import("response_head.zig");
const verdict_of = @import("response_template.zig");
const Cloud = errand_of.Cloud;
const Errand = errand_of.Errand;
const Lines = response.Lines;
const Object = object_of.Object;
const Request = @import("../http/request.zig").Request;
const Slab = @import("../slab/slab.zig").Slab;
const Text = @import("../proxy/head_writer.zig").Text;

/// For so long a client waits for the rest of a body before it is sent the beginning.
const gathering_ms = 20;
/// Others may want to follow a longer body as it comes.
const gathered_bytes_max = 262144;
/// Longer bodies stay where they are when only their dates move; as KEPT_BODY_BYTES in neuro/cache/date_rebase.py.
const kept_body_bytes = 65536;

/// A response with all that is known of it.
pub const Judged = struct {
    verdict: *const verdict_of.Verdict,
    moments: *const verdict_of.Moments,
    times: verdict_of.Times,
    case: verdict_of.Case,

    fn specOf(self: *const Judged, key: []const u8, status: u16, fields: []const u8, fields_304: []const u8, meta: []const u8, length: u64) fill.Spec {
        const etag = if (self.moments.etag.len > 0) Lines.find(fields, "etag") else null;
        return .{
            .key = key,
            .status = status,
            .fields = fields,
            .fields_304 = fields_304,
            .meta = meta,
            .body_length = length,
            .etag_offset = if (etag) |line| @intCast(line.value.ptr - fields.ptr) else 0,
            .etag_length = if (etag) |line| @intCast(line.value.len) else 0,
            .last_modified = @intCast(@min(self.moments.modified_s orelse 0, types.time_never - 2)),
            .born = @intCast(self.times.born_s),
            .expires = self.times.expiresS(),
            .stale_while_revalidate = self.verdict.terms.stale_while_revalidate_s,
            .stale_if_error = self.verdict.terms.stale_if_error_s,
            .flags = self.case.object_flags,
        };
    }

    fn isHeldBy(self: *const Judged, request: *const Request, spec: *const fill.Spec) bool {
        const stored = conditional.Stored{
            .status = spec.status,
            .fields = spec.fields,
            .etag = spec.fields[spec.etag_offset..][0..spec.etag_length],
            .last_modified_s = spec.last_modified,
            .length = spec.body_length,
        };
        return conditional.decide(request, stored, self.moments.response_time_s) == .not_modified;
    }
};

/// Whether all of the body is here; until then it is gathered.
pub fn hasBody(errand: *Errand, object_bytes_max: u64) Cloud!bool {
    const bytes_max: u64 = @min(object_bytes_max, gathered_bytes_max);
    const fetch = errand.fetch.?;
    const reading = &fetch.reading;
    if (reading.has_extra_bytes or @max(reading.body.items.len, reading.head.content_length orelse 0) > bytes_max) return error.Unsure;
    if (fetch.phase == .done) return true;
    if (errand.is_long) return if (fetch.hasAlarm()) false else error.Unsure;
    try errand.countAsLong();
    fetch.window = bytes_max + 1;
    fetch.setAlarm(gathering_ms);
    fetch.wake();
    return false;
}

pub fn store(errand: *Errand, request: *const Request, judged: *const Judged) Cloud!void {
    const turn = errand.turn();
    const verdict = judged.verdict;
    const head = &errand.fetch.?.reading.head;
    const body = errand.fetch.?.reading.body.items;
    var fields = Text{ .out = &errand.errands.stored[0] };
    var fields_304 = Text{ .out = &errand.errands.stored[1] };
    var shown = Text{ .out = &errand.errands.shown };
    try verdict.putLines(&fields, head.lines, .{ .is_stored = true }, turn.dateText());
    try verdict.putLines(&fields_304, head.lines, .{ .is_stored = true, .is_in_304 = true }, turn.dateText());
    var place = Place{};
    try place.find(errand, request, judged);
    const spec = judged.specOf(place.key, head.status, fields.written(), fields_304.written(), place.meta, body.len);
    const is_held = judged.isHeldBy(request, &spec);
    try verdict.putLines(&shown, head.lines, .{ .is_shown = true, .is_in_304 = is_held }, turn.dateText());
    const age_s = judged.moments.response_time_s - judged.times.born_s;
    const answer = try reply.makeStored(errand, &shown, if (is_held) 304 else head.status, .MISS, age_s);
    errdefer answer.destroy();
    const marker = if (place.marker) |*one| try write(turn.slab, one, place.recipe) else null;
    errdefer if (marker) |one| fill.abort(turn.slab, one) catch unreachable;
    const object = try write(turn.slab, &spec, body);
    try publish(errand, object);
    // Without its marker a variant is not found, and nothing worse.
    if (marker) |one| if (publish(errand, one)) turn.slab.unpin(one) else |_| {};
    reply.giveStored(errand, answer, object, judged.moments, judged.case.reason);
}

/// The key of a response and its meta, and for the first variant of a URL its marker. The twin of `place_variant` in
/// neuro/cache/variants.py, which also has further variants.
const Place = struct {
    key: []const u8 = "",
    meta: []const u8 = "",
    marker: ?fill.Spec = null,
    recipe: []const u8 = "",

    fn find(self: *Place, errand: *Errand, request: *const Request, judged: *const Judged) Cloud!void {
        const verdict = judged.verdict;
        var meta = Text{ .out = &errand.errands.metas[0] };
        try verdict.meta.putBegin(&meta, judged.moments.request_time_s, judged.moments.response_time_s);
        self.key = errand.primaryKey();
        var nonce: u64 = 0;
        var suffix: []const u8 = "";
        if (verdict.vary_names.len > 0) {
            errand.errands.nonce += 1;
            nonce = if (errand.stale) |stale| variant.nonceOf(stale.key()) orelse return error.Unsure else errand.errands.nonce;
            var key = Text{ .out = &errand.errands.key };
            suffix = try variant.putKeptKey(&key, request, errand.site, verdict.vary_names, verdict.coding, nonce, self.key);
            if (suffix.len > variant.suffix_bytes_max) return error.Unsure;
            self.key = key.written();
        }
        if (errand.stale) |stale| if (!std.mem.eql(u8, stale.key(), self.key)) return error.Unsure;
        try meta_of.putNumber(&meta, nonce);
        try putSelecting(&meta, suffix, .names);
        try putSelecting(&meta, suffix, .values);
        try meta.put(verdict.meta.end);
        self.meta = meta.written();
        if (suffix.len > 0 and errand.stale == null) try self.mark(errand, judged, nonce, suffix);
    }

    fn mark(self: *Place, errand: *const Errand, judged: *const Judged, nonce: u64, suffix: []const u8) Cloud!void {
        const slab = errand.turn().slab;
        const primary = errand.primaryKey();
        if (slab.findMatch(slab.hashKey(primary), primary) != null) return error.Unsure;
        const now_s = judged.moments.response_time_s;
        var meta = Text{ .out = &errand.errands.metas[1] };
        try judged.verdict.marker.putBegin(&meta, 0, now_s);
        try meta_of.putNumber(&meta, nonce);
        try putSelecting(&meta, suffix, .names);
        try meta_of.putCount(&meta, 0);
        try meta_of.putCount(&meta, 1);
        try meta_of.putBytes(&meta, suffix);
        try meta.put(judged.verdict.marker.end);
        var recipe = Text{ .out = &errand.errands.metas[2] };
        try variant.putRecipe(&recipe, nonce, judged.verdict.vary_names);
        self.recipe = recipe.written();
        self.marker = .{
            .key = primary,
            .meta = meta.written(),
            .body_length = self.recipe.len,
            .born = @intCast(now_s),
            .expires = types.time_never,
            .flags = object_of.flag_needs_python | object_of.flag_variants,
        };
    }

    fn putSelecting(meta: *Text, suffix: []const u8, part: enum { names, values }) Cloud!void {
        var count: usize = 0;
        var counted = variant.Selecting{ .rest = suffix };
        while (counted.next()) |_| count += 1;
        try meta_of.putCount(meta, count);
        var pairs = variant.Selecting{ .rest = suffix };
        while (pairs.next()) |pair| try meta_of.putBytes(meta, if (part == .names) pair.name else pair.value);
    }
};

/// The lines of a stale response as they are sent.
pub fn readStale(stale: *const Object, room: []u8) Cloud!response.Head {
    var lines = Text{ .out = room };
    try lines.put(stale.fields());
    if (stale.bodyLength() > moment.moved_body_bytes) moment.move(room[0..lines.at], stale.born(), stale.born());
    return .{ .status = stale.status(), .lines = lines.written() };
}

/// A 304 has confirmed the stale response, whose lines are `known` (RFC 9111 sections 3.2 and 4.3.4).
pub fn renew(errand: *Errand, request: *const Request, judged: *const Judged, known: []u8) Cloud!void {
    const slab = errand.turn().slab;
    const stale = errand.stale.?;
    var fields = Text{ .out = &errand.errands.stored[0] };
    var fields_304 = Text{ .out = &errand.errands.stored[1] };
    var shown = Text{ .out = &errand.errands.shown };
    const actions = try merge(&fields, known, errand.fetch.?.reading.head.lines, judged.verdict.actions);
    try verdict_of.putChosen(&fields_304, fields.written(), actions, .{ .is_in_304 = true });
    var meta = Text{ .out = &errand.errands.key };
    try judged.verdict.meta.putBegin(&meta, judged.moments.request_time_s, judged.moments.response_time_s);
    try meta.put((try meta_of.Stored.read(stale.meta())).rest);
    const spec = judged.specOf(stale.key(), stale.status(), fields.written(), fields_304.written(), meta.written(), stale.bodyLength());
    const is_held = judged.isHeldBy(request, &spec);
    try shown.put(if (is_held) spec.fields_304 else spec.fields);
    const age_s = judged.moments.response_time_s - judged.times.born_s;
    const answer = try reply.makeStored(errand, &shown, if (is_held) 304 else spec.status, .REVALIDATED, age_s);
    errdefer answer.destroy();
    const unsaid = object_of.flag_soft_purged | object_of.flag_prefetched;
    var object = stale;
    if (spec.flags == stale.flags() & ~unsaid and areOnlyLater(known, &spec, judged.moments)) {
        if (!catalog.refreshUnless(slab, stale, guardOf(errand), spec.born, spec.expires, spec.stale_while_revalidate, spec.stale_if_error)) return error.Unsure;
        slab.pin(stale);
    } else {
        object = try copy(slab, &spec, stale);
        try publish(errand, object);
    }
    reply.giveStored(errand, answer, object, judged.moments, judged.case.reason);
}

/// Each line of the 304 in the place of the stored one of its name. Gives the actions of the stored lines.
fn merge(out: *Text, known: []const u8, told: []const u8, actions: []const u8) Cloud![]const u8 {
    var updates: [16]response.Line = undefined;
    var update_count: usize = 0;
    var count: usize = 0;
    var lines = Lines{ .rest = told };
    while (lines.next()) |line| : (count += 1) {
        // It may speak of another representation.
        if (line.is("etag") or line.is("last-modified")) {
            const own = Lines.find(known, if (line.is("etag")) "etag" else "last-modified") orelse return error.Unsure;
            if (!std.mem.eql(u8, own.value, line.value)) return error.Unsure;
        }
        if (count == actions.len or update_count == updates.len) return error.Unsure;
        if (!@as(verdict_of.Action, @bitCast(actions[count])).updates) continue;
        updates[update_count] = line;
        update_count += 1;
    }
    lines = .{ .rest = known };
    while (lines.next()) |line| try out.put(for (updates[0..update_count]) |update| {
        if (std.ascii.eqlIgnoreCase(update.name, line.name)) break update.whole;
    } else line.whole);
    return actions[count..];
}

/// Whether the stored lines can stay: they are the same, or what hits make of them. `known` is spoilt.
fn areOnlyLater(known: []u8, spec: *const fill.Spec, moments: *const verdict_of.Moments) bool {
    const date_s = moments.date_s orelse return false;
    if (std.mem.eql(u8, known, spec.fields)) return true;
    if (spec.body_length <= kept_body_bytes or spec.born > date_s) return false;
    moment.move(known, date_s, date_s);
    return std.mem.eql(u8, known, spec.fields);
}

fn copy(slab: *Slab, spec: *const fill.Spec, source: *Object) Cloud!*Object {
    if (spec.body_length > fetch_of.window_bytes or !bodies.isInMemory(slab, source)) return error.Unsure;
    const object = fill.begin(slab, spec, .none) catch return error.Unsure;
    fill.copyBody(slab, source, object, .none) catch {
        fill.abort(slab, object) catch unreachable;
        return error.Unsure;
    };
    return object;
}

fn write(slab: *Slab, spec: *const fill.Spec, body: []const u8) Cloud!*Object {
    const object = fill.begin(slab, spec, .none) catch return error.Unsure;
    var rest = body;
    fill.write(slab, object, &rest, .none) catch {
        fill.abort(slab, object) catch unreachable;
        return error.Unsure;
    };
    return object;
}

/// Only Python knows whom a purge means that came after the origin was asked.
fn guardOf(errand: *const Errand) catalog.Guard {
    return .{ .word = &errand.turn().shared.flights.mark, .expected = errand.mark };
}

fn publish(errand: *const Errand, object: *Object) Cloud!void {
    if (!fill.publishUnless(errand.turn().slab, object, guardOf(errand))) return error.Unsure;
}
