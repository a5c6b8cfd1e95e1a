//! Requests that join a fill: the response of another request, while its bytes arrive.
//!
//! Owns: the table of fills that may be joined, and the head of such an answer. Never: which fills those are
//! (Python says so: storable, shared, fresh, no variants), nor the index, where no FILLING object ever stands.
//!
//! The table holds handles and nothing else. Python's thread writes it; a thread of the engine that reads a
//! handle pins its object by it, and then compares the key: a handle of the past is refused by its generation.

const std = @import("std");
const Atomic = std.atomic.Value;
const types = @import("../bridge/types.zig");
const audience = @import("audience.zig");
const output = @import("../edge/output.zig");
const object_of = @import("../slab/object.zig");
const visit = @import("visit.zig");
const text_of = @import("text.zig");
const Slab = @import("../slab/slab.zig").Slab;
const Site = @import("../bridge/sites.zig").Site;
const SiteFlag = @import("../bridge/sites.zig").Flag;
const Worker = @import("../edge/worker.zig").Worker;
const Connection = @import("../edge/connection.zig").Connection;
const Request = @import("../http/request.zig").Request;
const Object = object_of.Object;
const Hash = object_of.Hash;

/// Twice the fills that Python may have open; a fill that finds no place is joined through Python.
const place_count = 1024;
const probe_count = 8;
const head_overhead_bytes_max = 512;

pub const Joins = struct {
    count: Atomic(u32) align(64) = .init(0),
    places: [place_count]Atomic(u64) = @splat(.init(0)),

    /// Python's thread, which holds the fill.
    pub fn set(self: *Joins, slab: *Slab, handle: u64, is_open: bool) void {
        if (!is_open) return self.close(handle);
        const hash = if (slab.objectOf(handle)) |object| object.hash else return;
        for (0..probe_count) |step| {
            const place = self.placeOf(hash, step);
            if (place.load(.monotonic) != 0) continue;
            place.store(handle, .release);
            _ = self.count.fetchAdd(1, .monotonic);
            return;
        }
    }

    /// By the handle alone: its object may be gone.
    fn close(self: *Joins, handle: u64) void {
        for (&self.places) |*place| {
            if (place.load(.monotonic) != handle) continue;
            place.store(0, .release);
            _ = self.count.fetchSub(1, .monotonic);
        }
    }

    fn placeOf(self: *Joins, hash: u64, step: usize) *Atomic(u64) {
        return &self.places[@intCast((hash +% step) % place_count)];
    }

    /// The fill of this key, pinned; null: there is none to join.
    fn find(self: *Joins, slab: *Slab, hash: Hash, key: []const u8) ?*Object {
        if (self.count.load(.monotonic) == 0) return null;
        for (0..probe_count) |step| {
            const handle = self.placeOf(hash.lo, step).load(.acquire);
            if (handle == 0) continue;
            const object = slab.pinHandle(handle) orelse continue;
            const state = object.state();
            const is_readable = state == .filling or state == .live;
            if (is_readable and object.hash == hash.lo and std.mem.eql(u8, object.key(), key)) return object;
            slab.unpin(object);
        }
        return null;
    }
};

/// Answers from a fill of this key, where there is one; false: nothing was done. Conditions, ranges and HEAD
/// are left to Python: they are rare while a response is on its way.
pub fn tryJoin(worker: *Worker, connection: *Connection, request: *const Request, key: []const u8, hash: Hash, site: *const Site, serial: u64) bool {
    if (request.method != .get or request.has(.range) or request.has(.if_none_match)) return false;
    if (request.has(.if_modified_since) or request.has(.authorization)) return false;
    const object = worker.engine.joins.find(worker.slab, hash, key) orelse return false;
    const unfit = object_of.flag_needs_python | object_of.flag_bodiless | object_of.flag_variants;
    if (object.flags() & unfit != 0 or worker.wall_s >= object.expires() or !audience.includes(site, request, object)) {
        worker.slab.unpin(object);
        return false;
    }
    answer(worker, connection, request, object, hash, site, serial);
    return true;
}

fn answer(worker: *Worker, connection: *Connection, request: *const Request, object: *Object, hash: Hash, site: *const Site, serial: u64) void {
    const length = object.bodyLength();
    const is_delimited = length != types.length_unknown;
    const is_chunked = !is_delimited and connection.speaksChunks();
    if (!is_delimited and !is_chunked) connection.close_after = true;
    const fields = object.fields();
    var writer = text_of.Writer{ .buffer = output.reserve(worker, connection, fields.len + head_overhead_bytes_max) };
    writer.statusLine(object.status());
    if (is_delimited) writer.contentLength(length);
    if (is_chunked) writer.text("Transfer-Encoding: chunked\r\n");
    writer.text(fields);
    writer.text("Age: ");
    writer.number(worker.wall_s -| object.born());
    writer.text("\r\nCache-Status: NeuroCache; fwd=uri-miss; collapsed\r\n");
    if (site.flags & SiteFlag.x_cache != 0) writer.text("X-Cache: COLLAPSED\r\n");
    writer.endHeadFor(worker, connection);
    output.commit(worker, writer.length);
    const handle = worker.slab.handleOf(object);
    connection.access = .{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = connection.client_hash,
        .object = handle,
        .outcome = types.Outcome.collapsed,
        .status = object.status(),
        .flags = visit.flagsOf(connection, request, site),
        .serial = serial,
    };
    connection.is_native = true;
    connection.started_us = worker.now_us;
    connection.move(.answer);
    connection.source = .{
        .kind = .object,
        .is_chunked = is_chunked,
        .is_pinned = true,
        .object = object,
        .handle = handle,
        .end = length,
    };
}
