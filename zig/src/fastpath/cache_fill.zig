//! Stores a fast-path response in the slab, or revalidates a stored one.
//!
//! The body is buffered completely and written in one step, so the fill has no concurrent readers.
//! Nothing is sent or changed until the write succeeds, so the miss can fall back to Python at any
//! point. It does so for large or slow bodies, if the slab would block, and after any purge. The
//! response template decides whether to store.

const std = @import("std");
const types = @import("../shared/abi_types.zig");
const response_parser = @import("../http/response_parser.zig");
const conditional = @import("../http/conditional_and_range.zig");
const object_of = @import("../arena/object_layout.zig");
const bodies = @import("../slab/body_disk_reads.zig");
const catalog = @import("../slab/object_registration.zig");
const fill = @import("../slab/fill.zig");
const date_rebase = @import("../proxy/date_rebase.zig");
const variant = @import("../proxy/variant.zig");
const fetch_of = @import("../upstream/fetch.zig");
const fast_miss = @import("miss_context.zig");
const entry_meta = @import("entry_metadata_writer.zig");
const response_head = @import("response_head.zig");
const response_template = @import("response_template.zig");
const Fallback = fast_miss.Fallback;
const FastMiss = fast_miss.FastMiss;
const Lines = response_parser.Lines;
const Object = object_of.Object;
const Request = @import("../http/request_semantics.zig").Request;
const Slab = @import("../slab/slab.zig").Slab;
const Text = @import("../proxy/head_writer.zig").Text;

/// Longest time that a body is buffered before the miss falls back and streams it.
const buffer_timeout_ms = 20;
/// Largest body that is buffered. Larger ones should allow read-while-write.
const buffered_bytes_max = 262144;

/// A response's template, with the freshness and the decision computed from it.
pub const EvaluatedResponse = struct {
    template: *const response_template.ResponseTemplate,
    timestamps: *const response_template.Timestamps,
    times: response_template.Times,
    case: response_template.Case,

    fn specOf(self: *const EvaluatedResponse, key: []const u8, status: u16, headers: []const u8, headers_304: []const u8, meta: []const u8, length: u64) fill.Spec {
        const etag = if (self.timestamps.etag.len > 0) Lines.find(headers, "etag") else null;
        return .{
            .key = key,
            .status = status,
            .headers = headers,
            .headers_304 = headers_304,
            .meta = meta,
            .body_length = length,
            .etag_offset = if (etag) |line| @intCast(line.value.ptr - headers.ptr) else 0,
            .etag_length = if (etag) |line| @intCast(line.value.len) else 0,
            .last_modified = @intCast(@min(self.timestamps.modified_s orelse 0, types.time_never - 2)),
            .born = @intCast(self.times.born_s),
            .expires = self.times.expiresS(),
            .stale_while_revalidate = self.template.freshness.stale_while_revalidate_s,
            .stale_if_error = self.template.freshness.stale_if_error_s,
            .flags = self.case.object_flags,
        };
    }

    fn isNotModifiedFor(self: *const EvaluatedResponse, request: *const Request, spec: *const fill.Spec) bool {
        const stored = conditional.Stored{
            .status = spec.status,
            .headers = spec.headers,
            .etag = spec.headers[spec.etag_offset..][0..spec.etag_length],
            .last_modified_s = spec.last_modified,
            .length = spec.body_length,
        };
        return conditional.decide(request, stored, self.timestamps.response_time_s) == .not_modified;
    }
};

/// Return whether the whole body has arrived. If not, keep buffering it.
pub fn hasBody(miss: *FastMiss, object_bytes_max: u64) Fallback!bool {
    const bytes_max: u64 = @min(object_bytes_max, buffered_bytes_max);
    const fetch = miss.fetch.?;
    const reading = &fetch.reading;
    if (reading.has_extra_bytes or @max(reading.body.items.len, reading.head.content_length orelse 0) > bytes_max) return error.Unsupported;
    if (fetch.phase == .done) return true;
    if (miss.is_long) return if (fetch.hasAlarm()) false else error.Unsupported;
    try miss.countAsLong();
    fetch.window = bytes_max + 1;
    fetch.setAlarm(buffer_timeout_ms);
    fetch.wake();
    return false;
}

pub fn store(miss: *FastMiss, request: *const Request, evaluated: *const EvaluatedResponse) Fallback!void {
    const loop = miss.loop();
    const template = evaluated.template;
    const head = &miss.fetch.?.reading.head;
    const body = miss.fetch.?.reading.body.items;
    var headers = Text{ .out = &miss.fast_path.stored[0] };
    var headers_304 = Text{ .out = &miss.fast_path.stored[1] };
    var outgoing = Text{ .out = &miss.fast_path.outgoing };
    try template.putLines(&headers, head.lines, .{ .is_stored = true }, loop.dateText());
    try template.putLines(&headers_304, head.lines, .{ .is_stored = true, .is_in_304 = true }, loop.dateText());
    var placement = Placement{};
    try placement.find(miss, request, evaluated);
    const spec = evaluated.specOf(placement.key, head.status, headers.written(), headers_304.written(), placement.meta, body.len);
    const is_not_modified = evaluated.isNotModifiedFor(request, &spec);
    try template.putLines(&outgoing, head.lines, .{ .is_served = true, .is_in_304 = is_not_modified }, loop.dateText());
    const age_s = evaluated.timestamps.response_time_s - evaluated.times.born_s;
    const command = try response_head.makeStored(miss, &outgoing, if (is_not_modified) 304 else head.status, .MISS, age_s);
    errdefer command.destroy();
    const marker = if (placement.marker) |*one| try write(loop.slab, one, placement.recipe) else null;
    errdefer if (marker) |one| fill.abort(loop.slab, one) catch unreachable;
    const object = try write(loop.slab, &spec, body);
    try publish(miss, object);
    // If the marker cannot be published, the variant is only unreachable.
    if (marker) |one| if (publish(miss, one)) loop.slab.unpin(one) else |_| {};
    response_head.sendStored(miss, command, object, evaluated.timestamps, evaluated.case.reason);
}

/// Cache key and metadata of a response, plus the Vary marker if it is a URL's first variant.
/// Mirrors `place_variant` in neuro/cache/variants.py, which also handles additional variants.
const Placement = struct {
    key: []const u8 = "",
    meta: []const u8 = "",
    marker: ?fill.Spec = null,
    recipe: []const u8 = "",

    fn find(self: *Placement, miss: *FastMiss, request: *const Request, evaluated: *const EvaluatedResponse) Fallback!void {
        const template = evaluated.template;
        var meta = Text{ .out = &miss.fast_path.metas[0] };
        try template.meta.putBegin(&meta, evaluated.timestamps.request_time_s, evaluated.timestamps.response_time_s);
        self.key = miss.primaryKey();
        var nonce: u64 = 0;
        var suffix: []const u8 = "";
        if (template.vary_names.len > 0) {
            miss.fast_path.nonce += 1;
            nonce = if (miss.stale) |stale| variant.nonceOf(stale.key()) orelse return error.Unsupported else miss.fast_path.nonce;
            var key = Text{ .out = &miss.fast_path.key };
            suffix = try variant.putStorageKey(&key, request, miss.site, template.vary_names, template.coding, nonce, self.key);
            if (suffix.len > variant.suffix_bytes_max) return error.Unsupported;
            self.key = key.written();
        }
        if (miss.stale) |stale| if (!std.mem.eql(u8, stale.key(), self.key)) return error.Unsupported;
        try entry_meta.putNumber(&meta, nonce);
        try putSelecting(&meta, suffix, .names);
        try putSelecting(&meta, suffix, .values);
        try meta.put(template.meta.end);
        self.meta = meta.written();
        if (suffix.len > 0 and miss.stale == null) try self.mark(miss, evaluated, nonce, suffix);
    }

    fn mark(self: *Placement, miss: *const FastMiss, evaluated: *const EvaluatedResponse, nonce: u64, suffix: []const u8) Fallback!void {
        const slab = miss.loop().slab;
        const primary = miss.primaryKey();
        if (slab.findMatch(slab.hashKey(primary), primary) != null) return error.Unsupported;
        const now_s = evaluated.timestamps.response_time_s;
        var meta = Text{ .out = &miss.fast_path.metas[1] };
        try evaluated.template.marker.putBegin(&meta, 0, now_s);
        try entry_meta.putNumber(&meta, nonce);
        try putSelecting(&meta, suffix, .names);
        try entry_meta.putCount(&meta, 0);
        try entry_meta.putCount(&meta, 1);
        try entry_meta.putBytes(&meta, suffix);
        try meta.put(evaluated.template.marker.end);
        var recipe = Text{ .out = &miss.fast_path.metas[2] };
        try variant.putRecipe(&recipe, nonce, evaluated.template.vary_names);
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

    fn putSelecting(meta: *Text, suffix: []const u8, part: enum { names, values }) Fallback!void {
        var count: usize = 0;
        var counted = variant.Selecting{ .rest = suffix };
        while (counted.next()) |_| count += 1;
        try entry_meta.putCount(meta, count);
        var pairs = variant.Selecting{ .rest = suffix };
        while (pairs.next()) |pair| try entry_meta.putBytes(meta, if (part == .names) pair.name else pair.value);
    }
};

/// Return the headers of a stale response as a hit would send them, with rebased dates.
pub fn readStale(stale: *const Object, scratch: []u8) Fallback!response_parser.Head {
    var lines = Text{ .out = scratch };
    try lines.put(stale.headers());
    if (stale.bodyLength() > date_rebase.moved_body_bytes) date_rebase.move(scratch[0..lines.at], stale.born(), stale.born());
    return .{ .status = stale.status(), .lines = lines.written() };
}

/// Update the stale response from a 304 and serve it (RFC 9111 sections 3.2 and 4.3.4). `previous_headers`
/// holds its stored headers.
pub fn revalidate(miss: *FastMiss, request: *const Request, evaluated: *const EvaluatedResponse, previous_headers: []u8) Fallback!void {
    const slab = miss.loop().slab;
    const stale = miss.stale.?;
    var headers = Text{ .out = &miss.fast_path.stored[0] };
    var headers_304 = Text{ .out = &miss.fast_path.stored[1] };
    var outgoing = Text{ .out = &miss.fast_path.outgoing };
    const actions = try merge(&headers, previous_headers, miss.fetch.?.reading.head.lines, evaluated.template.actions);
    try response_template.putChosen(&headers_304, headers.written(), actions, .{ .is_in_304 = true });
    var meta = Text{ .out = &miss.fast_path.key };
    try evaluated.template.meta.putBegin(&meta, evaluated.timestamps.request_time_s, evaluated.timestamps.response_time_s);
    try meta.put((try entry_meta.Stored.read(stale.meta())).rest);
    const spec = evaluated.specOf(stale.key(), stale.status(), headers.written(), headers_304.written(), meta.written(), stale.bodyLength());
    const is_not_modified = evaluated.isNotModifiedFor(request, &spec);
    try outgoing.put(if (is_not_modified) spec.headers_304 else spec.headers);
    const age_s = evaluated.timestamps.response_time_s - evaluated.times.born_s;
    const command = try response_head.makeStored(miss, &outgoing, if (is_not_modified) 304 else spec.status, .REVALIDATED, age_s);
    errdefer command.destroy();
    const transient_flags = object_of.flag_soft_purged | object_of.flag_prefetched;
    var object = stale;
    if (spec.flags == stale.flags() & ~transient_flags and date_rebase.mayKeepHead(previous_headers, spec.headers, spec.body_length, spec.born)) {
        if (!catalog.refreshUnless(slab, stale, guardOf(miss), spec.born, spec.expires, spec.stale_while_revalidate, spec.stale_if_error)) return error.Unsupported;
        slab.pin(stale);
    } else {
        object = try copy(slab, &spec, stale);
        try publish(miss, object);
    }
    response_head.sendStored(miss, command, object, evaluated.timestamps, evaluated.case.reason);
}

/// Write the stored headers, replacing those that the 304 updates. Returns the actions for the
/// stored headers.
fn merge(out: *Text, previous_headers: []const u8, received: []const u8, actions: []const u8) Fallback![]const u8 {
    var updates: [16]response_parser.Line = undefined;
    var update_count: usize = 0;
    var count: usize = 0;
    var lines = Lines{ .rest = received };
    while (lines.next()) |line| : (count += 1) {
        // A different validator means that the 304 may describe another representation.
        if (line.is("etag") or line.is("last-modified")) {
            const own = Lines.find(previous_headers, if (line.is("etag")) "etag" else "last-modified") orelse return error.Unsupported;
            if (!std.mem.eql(u8, own.value, line.value)) return error.Unsupported;
        }
        if (count == actions.len or update_count == updates.len) return error.Unsupported;
        if (!@as(response_template.Action, @bitCast(actions[count])).updates) continue;
        updates[update_count] = line;
        update_count += 1;
    }
    lines = .{ .rest = previous_headers };
    while (lines.next()) |line| try out.put(for (updates[0..update_count]) |update| {
        if (std.ascii.eqlIgnoreCase(update.name, line.name)) break update.whole;
    } else line.whole);
    return actions[count..];
}

fn copy(slab: *Slab, spec: *const fill.Spec, source: *Object) Fallback!*Object {
    if (spec.body_length > fetch_of.window_bytes or !bodies.isInMemory(slab, source)) return error.Unsupported;
    const object = fill.begin(slab, spec, .none) catch return error.Unsupported;
    fill.copyBody(slab, source, object, .none) catch {
        fill.abort(slab, object) catch unreachable;
        return error.Unsupported;
    };
    return object;
}

fn write(slab: *Slab, spec: *const fill.Spec, body: []const u8) Fallback!*Object {
    const object = fill.begin(slab, spec, .none) catch return error.Unsupported;
    var rest = body;
    fill.write(slab, object, &rest, .none) catch {
        fill.abort(slab, object) catch unreachable;
        return error.Unsupported;
    };
    return object;
}

/// Return a guard that fails if a purge arrived after the fetch began. Only Python can tell whether
/// that purge matches.
fn guardOf(miss: *const FastMiss) catalog.Precondition {
    return .{ .word = &miss.loop().shared.cache_locks.purge_sequence, .expected = miss.purge_sequence };
}

fn publish(miss: *const FastMiss, object: *Object) Fallback!void {
    if (!fill.publishUnless(miss.loop().slab, object, guardOf(miss))) return error.Unsupported;
}
