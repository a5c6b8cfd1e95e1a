//! The work of the dictionary thread: copying a cached body to the store, and creating a delta.
//!
//! The store has three kinds of items. Their keys are keyed hashes of inputs of different lengths.
//!
//!     origin and digest              a dictionary, in the coding in which it was cached
//!     object identity                the key of its dictionary; empty if the body is unusable
//!     dictionary key and identity    a delta; empty if it would not save enough

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const body_disk_reads = @import("../slab/body_disk_reads.zig");
const candidate = @import("candidate.zig");
const crc32c = @import("../crc32c.zig");
const dcz = @import("../compression/dcz.zig");
const decoder = @import("../compression/decoder.zig");
const memory_account = @import("../memory_account.zig");
const Candidate = candidate.Candidate;
const Class = @import("../shared/dictionary_store.zig").Class;
const Coding = @import("../compression/encoder.zig").Coding;
const Digest = @import("header_syntax.zig").Digest;
const Hash = @import("../arena/object_layout.zig").Hash;
const Job = @import("../shared/thread_pool.zig").Job;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Object = @import("../arena/object_layout.zig").Object;
const Sha256 = @import("../sha2.zig").Sha256;
const Slab = @import("../slab/slab.zig").Slab;

/// Each response has its own copy of a delta.
const delta_bytes_max = 512 << 10;
const saved_percent_min = 10;
/// Decoding and hashing are at least this much faster than compressing.
const decoding_speedup = 4;
/// The compression ratio that is assumed for a body until it has been decoded.
const typical_ratio = 4;
/// How often a thread marks the dictionary of a popular object as used.
const retain_interval_ms = 5000;

/// A dictionary that a client holds.
pub const Offer = struct {
    key: Hash,
    digest: Digest,
    decoded_bytes: u32 = 0,

    /// `cache_key` is that of any URL with the same scheme and authority. `owner` is the site's ID.
    pub fn init(slab: *const Slab, cache_key: []const u8, owner: u32, digest: Digest) Offer {
        const origin = std.mem.toBytes(slab.hashKey(candidate.splitUrl(cache_key)[0]));
        const key = slab.hashKey(&(origin ++ std.mem.toBytes(owner) ++ digest));
        return .{ .key = key, .digest = digest };
    }

    pub fn deltaKey(self: Offer, slab: *const Slab, target: *const Object) Hash {
        const identity = candidate.Identity.of(target);
        return slab.hashKey(&(std.mem.toBytes(self.key) ++ std.mem.toBytes(identity)));
    }
};

fn identityKey(slab: *const Slab, object: *const Object) Hash {
    return slab.hashKey(&std.mem.toBytes(candidate.Identity.of(object)));
}

/// The body of an object, with and without its content coding.
pub const Body = struct { stored: []const u8, decoded: []const u8 };

/// Make sure that the store has or will get a complete body as a dictionary, budget permitting.
/// A miss that has just compressed the body passes it as `known_body`. Hashing it then takes about
/// a tenth of the time that the compression took, and no job is needed.
pub fn retain(
    loop: *LoopContext,
    object: *Object,
    described: *Candidate,
    network: u64,
    known_body: ?Body,
) void {
    if (loop.now_ms < described.retain_at_ms or object.state() != .live) return;
    if (!touchDictionaryOf(loop, object)) {
        // A crawl of the pages must leave budget for deltas and for new bundles.
        const budget = &loop.shared.delta_budget;
        if (described.class == .page and !budget.hasSpareCredit(loop.now_us)) return;
        if (known_body) |body| {
            if (!budget.hasCredit(network, loop.now_us)) return;
            budget.charge(network, loop.now_us, body.decoded.len / decoding_speedup);
            putDictionary(loop, object, described.class.?, described.coding, body);
        } else {
            _ = Task.start(loop, object, described, network, null) orelse return;
        }
    }
    described.retain_at_ms = loop.now_ms + retain_interval_ms;
}

/// Store a body under its digest. Any thread may call this.
fn putDictionary(
    loop: *LoopContext,
    object: *const Object,
    class: Class,
    coding: ?Coding,
    body: Body,
) void {
    const store = &loop.shared.dictionaries;
    var hasher = Sha256.init();
    hasher.update(body.decoded);
    const key = Offer.init(loop.slab, object.key(), object.owner, hasher.peek()).key;
    store.put(key, .{
        .class = class,
        .bytes = body.stored,
        .decoded_bytes = @intCast(body.decoded.len),
        .coding = if (coding) |known| @tagName(known) else "",
        .target = candidate.splitUrl(object.key())[1],
    });
    store.put(identityKey(loop.slab, object), .{ .class = class, .bytes = std.mem.asBytes(&key) });
}

/// Mark the dictionary of an object as used. Returns false if it has yet to be stored.
fn touchDictionaryOf(loop: *LoopContext, object: *const Object) bool {
    const store = &loop.shared.dictionaries;
    const item = store.acquire(identityKey(loop.slab, object)) orelse return false;
    defer item.release();
    const key = item.content.bytes;
    return key.len == 0 or store.touch(std.mem.bytesToValue(Hash, key));
}

/// Whether a job for a complete object may start. If its body is on disk, this starts reading it
/// instead, because responses wait for the dictionary thread.
pub fn admits(loop: *LoopContext, object: *Object, network: u64) bool {
    // Another thread may have completed the object since it was described.
    if (object.filled() > candidate.stored_bytes_max) return false;
    if (!loop.shared.delta_budget.admits(network, loop.now_us)) return false;
    if (body_disk_reads.isResident(loop.slab, object)) return true;
    loop.shared.delta_budget.charge(network, loop.now_us, object.filled());
    body_disk_reads.request(loop.slab, object, 0, object.filled());
    return false;
}

/// The submitter's event loop calls `wake` when a task has ended, with or without a result.
pub const Waiter = struct { wake: *const fn (*Waiter) void };

pub const Task = struct {
    job: Job = .{ .run = run, .done = end },
    /// The dictionary thread uses only its `slab` and `shared`.
    loop: *LoopContext,
    object: *Object,
    class: Class,
    coding: ?Coding,
    /// `Address.network` of the client whose budget is charged.
    network: u64,
    /// The dictionary for a delta of `object`. If null, `object` becomes a dictionary.
    offer: ?Offer,
    waiter: ?*Waiter = null,
    work_bytes: u64 = 0,
    has_created_delta: bool = false,
    /// A stored body, two decoded bodies and a delta, all of which are freed when `run` ends.
    buffers: [4][]u8 = undefined,
    buffer_count: usize = 0,

    /// Queue a task, which frees itself. Returns null if it is not admitted or memory has run out.
    pub fn start(
        loop: *LoopContext,
        object: *Object,
        described: *const Candidate,
        network: u64,
        offer: ?Offer,
    ) ?*Task {
        if (!admits(loop, object, network)) return null;
        const self = loop.memory.allocator().create(Task) catch return null;
        self.* = .{
            .loop = loop,
            .object = object,
            .class = described.class.?,
            .coding = described.coding,
            .network = network,
            .offer = offer,
        };
        loop.slab.pin(object);
        loop.shared.delta_budget.enqueue(self.estimateWorkBytes());
        loop.shared.dictionary_thread.submit(&self.job, &loop.completions);
        return self;
    }

    fn estimateWorkBytes(self: *const Task) u64 {
        const offer = self.offer orelse return self.object.filled();
        const ratio: u64 = if (self.coding == null) 1 else typical_ratio;
        return offer.decoded_bytes + self.object.filled() * ratio;
    }

    fn run(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        const budget = &self.loop.shared.delta_budget;
        const now_us = sys.monotonicMicroseconds();
        if (!budget.hasCredit(self.network, now_us)) return;
        // After an error, a later request tries again.
        (if (self.offer) |offer| self.storeDelta(offer) else self.storeDictionary()) catch {};
        for (self.buffers[0..self.buffer_count]) |buffer| sys.freeBytes(buffer);
        budget.charge(self.network, now_us, self.work_bytes);
    }

    fn end(job: *Job) void {
        const self: *Task = @alignCast(@fieldParentPtr("job", job));
        defer memory_account.free(self);
        abi_types.bump(&self.loop.stats.deltas_created, @intFromBool(self.has_created_delta));
        self.loop.shared.delta_budget.dequeue(self.estimateWorkBytes());
        self.loop.slab.unpin(self.object);
        if (self.waiter) |waiter| waiter.wake(waiter);
    }

    fn storeDictionary(self: *Task) !void {
        if (touchDictionaryOf(self.loop, self.object)) return;
        const slab, const store = .{ self.loop.slab, &self.loop.shared.dictionaries };
        const identity_key = identityKey(slab, self.object);
        const stored = try self.copyBody();
        const fits = store.fits(self.class, stored.len);
        const usable = if (fits) try self.decode(self.coding, stored) else null;
        const body = usable orelse return store.put(identity_key, .{ .class = self.class });
        putDictionary(self.loop, self.object, self.class, self.coding, .{
            .stored = stored,
            .decoded = body,
        });
    }

    fn storeDelta(self: *Task, offer: Offer) !void {
        const store = &self.loop.shared.dictionaries;
        const key = offer.deltaKey(self.loop.slab, self.object);
        if (store.touch(key)) return;
        const item = store.acquire(offer.key) orelse return;
        defer item.release();
        const coding = std.meta.stringToEnum(Coding, item.content.coding);
        const dictionary = try self.decode(coding, item.content.bytes) orelse return;
        const stored = try self.copyBody();
        const body = try self.decode(self.coding, stored) orelse {
            return store.put(key, .{ .class = .delta });
        };
        self.work_bytes += dictionary.len + body.len;
        const useful_bytes_max = stored.len * (100 - saved_percent_min) / 100;
        const out = try self.allocate(@min(useful_bytes_max, delta_bytes_max));
        const delta = dcz.encode(body, dictionary, offer.digest, out);
        self.has_created_delta = delta != null and store.fits(.delta, delta.?.len);
        store.put(key, .{ .class = .delta, .bytes = if (self.has_created_delta) delta.? else "" });
    }

    fn copyBody(self: *Task) error{ OutOfMemory, Corrupt }![]const u8 {
        const copy = try self.allocate(self.object.filled());
        var at: usize = 0;
        while (at < copy.len) {
            const chunk = self.loop.slab.chunkAt(self.object, at);
            @memcpy(copy[at..][0..chunk.len], chunk);
            at += chunk.len;
        }
        self.work_bytes += copy.len / decoding_speedup;
        return if (crc32c.extend(0, copy) == self.object.body_crc32c) copy else error.Corrupt;
    }

    /// Returns null if the body is invalid or too large.
    fn decode(self: *Task, coding: ?Coding, stored: []const u8) error{OutOfMemory}!?[]const u8 {
        const known = coding orelse return stored;
        // Only the pages that the decoder writes use memory.
        const out = try self.allocate(dcz.body_bytes_max);
        const decoded = decoder.decode(known, stored, out);
        self.work_bytes += (decoded orelse out).len / decoding_speedup;
        return decoded;
    }

    fn allocate(self: *Task, count: usize) error{OutOfMemory}![]u8 {
        const buffer = sys.allocateBytes(count) orelse return error.OutOfMemory;
        self.buffers[self.buffer_count] = buffer;
        self.buffer_count += 1;
        return buffer;
    }
};
