//! The slab: the cache's object store. This file has its lifecycle and its read path.
//!
//! A slab combines the arena (../arena), the index, epochs, the eviction policy and counters. Reads
//! (`find`, `touch`, `pin`, `unpin`, `chunkAt`, `objectOf`) are lock-free and may run on any
//! thread. Fills, deletes and evictions (fill.zig, object_registration.zig,
//! maintenance/reclaim.zig) hold the single slab lock for short steps. The slab does not parse
//! HTTP.
//!
//! A reference (`ref`) names a head slot (arena/head_pages.zig). A handle is a reference plus a
//! generation.
//!
//! Invariants:
//! - A slot is reused only after it has left the index, two epochs have passed and it has no pins.
//! - Each new object gets a new generation.
//! - Every slot of a head page starts with an object header.
//!
//! Assertions cover only state in anonymous memory, such as the lock, the index and the epochs.
//! Object headers are in the cache file, whose corruption must not abort the process.

const std = @import("std");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;
const CheckedMutex = @import("../threads.zig").CheckedMutex;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const size_class = @import("../size_class.zig");
const arena_module = @import("../arena/arena.zig");
const admission = @import("admission.zig");
const recovery_scan = @import("maintenance/recovery_scan.zig");
const object_registration = @import("object_registration.zig");
const change_feed = @import("change_feed.zig");
const crc32c = @import("../crc32c.zig");
const removal_journal = @import("../arena/removal_journal.zig");
const maintenance_thread = @import("maintenance/thread.zig");
const key_hash = @import("key_hash.zig");
const batched_lookup = @import("batched_lookup.zig");
const superblock = @import("../arena/superblock.zig");
const page_rebalance = @import("maintenance/page_rebalance.zig");
const slot_allocator = @import("../arena/slot_allocator.zig");
const object_layout = @import("../arena/object_layout.zig");
const slab_index = @import("index.zig");
const epoch = @import("epoch.zig");
const eviction = @import("maintenance/eviction.zig");
const purge = @import("purge/purge.zig");
const relocation = @import("maintenance/relocation.zig");
const deferred_removals = @import("deferred_removals.zig");
const resize = @import("maintenance/resize.zig");
const stats = @import("stats.zig");
const reclaim = @import("maintenance/reclaim.zig");

pub const Hash = object_layout.Hash;
pub const Object = object_layout.Object;
pub const State = object_layout.State;
const revalidation_rounds = @import("revalidation_rounds.zig");
const ClientTag = @import("../eviction/usage.zig").ClientTag;
const Pins = @import("../arena/access_counters.zig").Pins;
const Usage = @import("../eviction/usage.zig").Usage;
const Location = object_layout.Location;
const Extent = object_layout.Extent;
const ExtentHeader = object_layout.ExtentHeader;
const unit_bytes = object_layout.unit_bytes;

const reader_count_default = 64;
const reader_count_max = 4096;

pub const Options = struct {
    path: ?[*:0]const u8 = null,
    arena_bytes: u64,
    /// Memory budget for a file-backed arena, in bytes. 0 means no limit.
    memory_bytes: u64 = 0,
    /// Largest body to store. 0 means a quarter of the arena.
    object_bytes_max: u64 = 0,
    hash_key: [2]u64 = .{ 0, 0 },
    reader_count_max: u32 = 0,
    fail_allocation: u32 = 0,
    /// Rate of background verification. 0 disables it.
    scrub_bytes_per_s: u64 = 0,
    /// For tests: makes residency independent of what the kernel evicts from the page cache.
    skip_residency_audit: bool = false,
};

/// NoSpace means that the file cannot shrink, because its uploads would not fit.
pub const OpenError = error{ NoMemory, System, Invalid, NoSpace };

pub const Slab = struct {
    arena: arena_module.Arena,
    pages: slot_allocator.Pages,
    index: slab_index.Index,
    epochs: epoch.Epochs,
    readers: anonymous_mappings.Table(epoch.Reader),
    /// Per granule, the object that owns the extent starting there; see `reclaim.ownerOf`.
    owners: anonymous_mappings.Table(Atomic(u32)),
    eviction: eviction.Eviction,
    counters: stats.Counters = .{},
    retired: reclaim.Retired = .{},
    deferred: deferred_removals.Queue = .{},
    rebalancing: page_rebalance.State = .{},
    mover: relocation.Mover = .{},
    memory_pages: u32,
    /// False while uploads move (maintenance/resize.zig), so that none is displaced.
    may_evict: bool = true,
    grain: size_class.Grain,
    failpoint: anonymous_mappings.Failpoint,
    mutex: CheckedMutex = .{},
    hash_key: [16]u8,
    /// Seed of header checksums, derived from the secret hash key.
    checksum_seed: u32,
    journal: removal_journal.Journal,
    purge: purge.Purge = .{},
    revalidation: revalidation_rounds.Rounds = .{},
    changes: change_feed.Changes = .{},
    recovery: recovery_scan.RecoveryScan = .{},
    maintenance: maintenance_thread.Maintenance,
    object_bytes_max: u64,
    generation: Atomic(u32) = .init(0),
    fills_open: Atomic(u32) = .init(0),
    /// Whether the cache file was released to another process (detach.zig).
    is_detached: bool = false,
    region: anonymous_mappings.Region,

    /// Create a slab or reopen its cache file. On error.System, `errno` receives the cause.
    pub fn open(options: Options, errno: *i32) OpenError!*Slab {
        var self = try create(options, errno);
        const page_end: u32 = @intCast(options.arena_bytes / size_class.page_bytes);
        // Each step needs its own recovery scan, and so opens the file again.
        if (page_end < self.arena.pageCount()) {
            try self.finishStep(resize.checkShrink(self, page_end), errno);
            self = try create(options, errno);
            try self.finishStep(self.shrink(page_end, errno), errno);
            self = try create(options, errno);
        }
        // If this fails, the cache still works, but with more heads in memory.
        if (self.pages.head_budget == .lifted) {
            if (self.finishStep(resize.areUploadsSpread(self), errno) catch false) {
                self = try create(options, errno);
                self.finishStep(resize.reduceUploadHeads(self), errno) catch {};
            }
            self = try create(options, errno);
        }
        errdefer self.destroy();
        maintenance_thread.start(self) catch return error.NoMemory;
        return self;
    }

    fn shrink(self: *Slab, page_end: u32, errno: *i32) OpenError!void {
        try resize.vacate(self, page_end);
        try self.arena.shrink(page_end, errno);
    }

    /// Close the slab after a step of a resize, and return the step's result. The superblock keeps
    /// the number of failed scans, and the record of a host crash, so that the purges are replayed.
    fn finishStep(self: *Slab, result: anytype, errno: *i32) @TypeOf(result) {
        self.leaveFile();
        self.destroy();
        return result catch |reason| {
            // Failed reads and writes of objects do not report their cause.
            if (reason == error.System and errno.* == 0) errno.* = @backingInt(std.c.E.IO);
            return reason;
        };
    }

    /// Set up a slab without its maintenance thread. An existing file may be larger than requested.
    fn create(options: Options, errno: *i32) OpenError!*Slab {
        const length, const memory_bytes, const reader_count = try resolveSizes(options);
        const memory_pages: u32 = @intCast(memory_bytes / size_class.page_bytes);
        var failpoint: anonymous_mappings.Failpoint = .{ .fail_at = options.fail_allocation };
        const region = try anonymous_mappings.map(&failpoint, @sizeOf(Slab));
        errdefer anonymous_mappings.unmap(region);
        const self: *Slab = @ptrCast(@alignCast(region.ptr));
        var readers = try anonymous_mappings.Table(epoch.Reader).init(&failpoint, reader_count);
        errdefer readers.deinit();
        self.arena = try .open(&failpoint, options.path, length, options.hash_key, errno);
        errdefer self.arena.close();
        const granules = self.arena.bytes.len / size_class.granule_bytes;
        var owners = try anonymous_mappings.Table(Atomic(u32)).initSparse(&failpoint, granules);
        errdefer owners.deinit();
        var index = try slab_index.Index.init(&failpoint, self.arena.bytes.len);
        errdefer index.deinit();
        var pages = try slot_allocator.Pages.init(&self.arena, &failpoint, memory_pages);
        errdefer pages.deinit();
        const arena = self.arena;
        var removals: removal_journal.Journal = .{};
        if (arena.isFile()) {
            removals = try removal_journal.Journal.open(&failpoint, self.arena.journalArea());
        }
        errdefer removals.deinit();
        var queues = try eviction.Eviction.init(&failpoint, length, memory_bytes);
        errdefer queues.deinit();
        const hash_key: [16]u8 = @bitCast(arena.block.hash_key);
        self.* = .{
            .arena = arena,
            .pages = pages,
            .index = index,
            .epochs = epoch.Epochs.init(readers.items),
            .readers = readers,
            .owners = owners,
            .eviction = queues,
            .memory_pages = memory_pages,
            .grain = size_class.Grain.of(@intCast(length / size_class.page_bytes)),
            .failpoint = failpoint,
            .hash_key = hash_key,
            .checksum_seed = crc32c.of(&hash_key),
            .journal = removals,
            .maintenance = .{
                .scrub_bytes_per_s = options.scrub_bytes_per_s,
                .skip_residency_audit = options.skip_residency_audit,
            },
            .object_bytes_max = @min(
                if (options.object_bytes_max == 0) length / 4 else options.object_bytes_max,
                object_layout.body_bytes_max,
            ),
            .generation = .init(arena.block.generation),
            .region = region,
        };
        errdefer self.recovery.deinit();
        try self.begin(options, length, errno);
        return self;
    }

    /// Validate the options, and return the arena's bytes, its bytes in memory and the reader
    /// count.
    fn resolveSizes(options: Options) error{Invalid}!struct { u64, u64, u32 } {
        const length = options.arena_bytes / size_class.page_bytes * size_class.page_bytes;
        if (length < arena_module.pages_min * size_class.page_bytes) return error.Invalid;
        if (length > arena_module.bytes_max) return error.Invalid;
        const memory_bytes = if (options.memory_bytes == 0)
            length
        else
            @min(options.memory_bytes, length);
        if (memory_bytes < arena_module.pages_min * size_class.page_bytes) return error.Invalid;
        if (memory_bytes < length and options.path == null) return error.Invalid;
        const reader_count = if (options.reader_count_max == 0)
            reader_count_default
        else
            options.reader_count_max;
        if (reader_count > reader_count_max) return error.Invalid;
        return .{ length, memory_bytes, reader_count };
    }

    fn begin(self: *Slab, options: Options, length: u64, errno: *i32) OpenError!void {
        if (self.arena.isFile()) {
            try self.arena.manageMemory(
                &self.failpoint,
                options.path.?,
                if (options.memory_bytes < length) options.memory_bytes else 0,
                errno,
            );
        }
        if (self.arena.previous != .none and self.arena.previous != .clean) {
            self.journal.removed.recordAll();
        }
        if (self.arena.previous != .none) try recovery_scan.prepare(self, &self.failpoint);
    }

    /// Close and free the slab. Fails with error.Busy while an object is pinned, a fill is open or
    /// a reader is registered.
    pub fn close(self: *Slab) error{Busy}!void {
        deferred_removals.apply(self);
        if (self.epochs.registeredCount() != 0) return error.Busy;
        // The thread has fills and pins of its own.
        maintenance_thread.stop(self);
        self.lock();
        // No readers remain, so free all retired objects, which also unpins their relocated copies.
        _ = reclaim.reclaim(self, self.retired.pinned.count);
        const is_busy = self.fills_open.load(.acquire) != 0 or reclaim.anyPinned(self);
        self.unlock();
        if (is_busy) {
            // If the thread cannot restart, the slab still serves, but without maintenance.
            maintenance_thread.resumeWork(self);
            return error.Busy;
        }
        if (self.arena.isFile()) {
            self.arena.block.attempts = 0;
            self.leaveFile();
        }
        self.destroy();
    }

    fn destroy(self: *Slab) void {
        self.recovery.deinit();
        self.purge.deinit();
        self.changes.deinit();
        self.journal.deinit();
        self.pages.deinit();
        self.index.deinit();
        self.eviction.deinit();
        self.owners.deinit();
        self.readers.deinit();
        self.arena.close();
        anonymous_mappings.unmap(self.region);
    }

    /// Sync the file and mark it cleanly closed. A failure here is detected at the next start.
    fn leaveFile(self: *Slab) void {
        var errno: i32 = 0;
        if (self.arena.probe.check() == .read_only) return;
        self.saveHits();
        self.arena.block.state = @backingInt(superblock.State.closed);
        self.arena.heartbeat(self.generation.load(.monotonic));
        if (self.journal.has_failed.load(.acquire)) return;
        self.arena.sync() catch return;
        if (self.recovery.is_done.load(.acquire)) self.journal.reset();
        self.arena.block.state = @backingInt(superblock.State.synced);
        self.arena.commit(&errno) catch return;
        self.arena.sync() catch return;
    }

    /// Copy the hit counts to the object headers, for the next process.
    fn saveHits(self: *Slab) void {
        var cursor: u64 = 0;
        while (object_registration.scan(self, &cursor)) |object| {
            const hits = self.usageOf(object).recent().hits;
            if (object.saved_hits != hits) object.saved_hits = hits;
            self.unpin(object);
        }
    }

    /// Make all earlier removals durable. Blocking, but fails instead of waiting for a frozen file
    /// system.
    pub fn flush(self: *Slab) error{System}!void {
        if (!self.deferred.isEmpty() and self.arena.probe.check() == .frozen) return error.System;
        deferred_removals.apply(self);
        try self.journal.flush();
    }

    pub fn lock(self: *Slab) void {
        self.mutex.lock();
    }

    pub fn unlock(self: *Slab) void {
        self.mutex.unlock();
        if (maintenance_thread.hasWrites(self)) self.maintenance.activity.notify();
    }

    pub fn registerReader(self: *Slab) error{TooManyReaders}!u32 {
        return self.epochs.register();
    }

    pub fn unregisterReader(self: *Slab, reader: u32) void {
        self.epochs.unregister(reader);
    }

    /// Enter an epoch, with one store. Objects from `find` and `objectOf` stay valid until `leave`,
    /// or longer if pinned before it.
    pub inline fn enter(self: *Slab, reader: u32) void {
        self.epochs.enter(reader);
    }

    pub inline fn leave(self: *Slab, reader: u32) void {
        self.epochs.leave(reader);
    }

    pub fn hashKey(self: *const Slab, key: []const u8) Hash {
        return key_hash.of(key, &self.hash_key);
    }

    /// Return the LIVE object for a key, or null if there is none or a purge rule matches it. Call
    /// between `enter` and `leave`. Performs no atomic read-modify-write.
    pub fn find(self: *Slab, hash: Hash, key: []const u8) ?*Object {
        if (sys.is_simulated) sys.os.preempt(key);
        const found = self.findMatch(hash, key) orelse return null;
        const object = self.pages.object(found.ref);
        return if (self.purge.match(object) == .none) object else null;
    }

    /// Like `find`, for a caller that has kept only the lower half of the key's hash.
    pub fn findByHash(self: *Slab, hash: u64) ?*Object {
        const condition = HashIs{ .slab = self, .hash = hash };
        const found = self.index.find(hash, condition) orelse return null;
        const object = self.pages.object(found.ref);
        return if (self.purge.match(object) == .none) object else null;
    }

    /// Whether the index has an object with this lower half of a hash, even one that is purged.
    pub fn containsHash(self: *Slab, hash: u64) bool {
        return self.index.find(hash, HashIs{ .slab = self, .hash = hash }) != null;
    }

    const HashIs = struct {
        slab: *const Slab,
        hash: u64,

        pub fn accepts(self: HashIs, ref: u32) bool {
            return self.slab.pages.object(ref).hash == self.hash;
        }
    };

    pub const checkpoint = maintenance_thread.checkpoint;
    pub const rate = admission.rate;
    pub const findMany = batched_lookup.findMany;
    pub const enforcePurgeDeadline = revalidation_rounds.enforceDeadline;
    pub const needsRevalidation = revalidation_rounds.isDue;
    pub const markRevalidated = revalidation_rounds.markRevalidated;

    pub inline fn findMatch(self: *Slab, hash: Hash, key: []const u8) ?slab_index.Match {
        return self.index.find(hash.lo, batched_lookup.KeyIs{
            .slab = self,
            .hash = hash.lo,
            .key = key,
        });
    }

    /// Record a hit for the eviction policy. The cache file is not written.
    pub inline fn touch(self: *Slab, object: *Object, client: ClientTag) void {
        self.eviction.touch(self, object, client);
        self.maintenance.activity.notify();
    }

    /// Clear NC_OBJECT_PREFETCHED. Returns true only for the caller that cleared it.
    pub fn takePrefetched(self: *Slab, object: *Object) bool {
        if (object.flags() & object_layout.flag_prefetched == 0 or !self.arena.probe.isWritable()) {
            return false;
        }
        const previous = object.code_word.fetchAnd(~object_layout.flag_prefetched, .monotonic);
        return previous & object_layout.flag_prefetched != 0;
    }

    pub inline fn usageOf(self: *const Slab, object: *const Object) *Usage {
        // With a corrupt size class, the result is still a record of the same page.
        const class = @min(object.size_class, size_class.page_class);
        return self.pages.usageAt(self.refOf(object), class);
    }

    pub inline fn pinsOf(self: *const Slab, object: *const Object) *Pins {
        return self.pages.counters.pinsAt(self.refOf(object));
    }

    pub inline fn locationOf(self: *const Slab, object: *const Object) Location {
        return .ofOffset(@intFromPtr(object) - @intFromPtr(self.arena.bytes.ptr));
    }

    pub inline fn refOf(self: *const Slab, object: *const Object) u32 {
        return self.pages.heads.refOf(self.locationOf(object));
    }

    pub fn handleOf(self: *Slab, object: *Object) u64 {
        return @as(u64, object.generation.load(.monotonic)) << 32 | self.refOf(object);
    }

    /// Resolve a handle to its object in any state, or null if the handle is stale. Call between
    /// `enter` and `leave` while someone holds a pin; otherwise use `pinHandle`.
    pub fn objectOf(self: *Slab, handle: u64) ?*Object {
        const ref: u32 = @truncate(handle);
        const generation: u32 = @truncate(handle >> 32);
        const number = ref / object_layout.page_units;
        if (generation == 0 or number >= self.pages.heads.end()) return null;
        const location = self.pages.heads.locationOf(ref);
        const class = self.pages.classOf(location);
        if (class >= size_class.head_count) return null;
        if (slot_allocator.slotOf(location, class) == null) return null;
        const object = self.pages.objectAt(location);
        return if (object.generation.load(.acquire) == generation) object else null;
    }

    /// Pin an object that was found in the current epoch or is known to stay pinned during the
    /// call.
    pub fn pin(self: *Slab, object: *Object) void {
        _ = self.pinsOf(object).add();
    }

    pub fn unpin(self: *Slab, object: *Object) void {
        self.pinsOf(object).remove();
    }

    /// Pin the object of a handle that may be stale, or return null. Call inside an epoch.
    pub fn pinHandle(self: *Slab, handle: u64) ?*Object {
        const object = self.objectOf(handle) orelse return null;
        // The slot is free or being freed, or it already holds a newer object.
        if (!self.pinsOf(object).add() or
            object.generation.load(.acquire) != @as(u32, @truncate(handle >> 32)))
        {
            self.unpin(object);
            return null;
        }
        return object;
    }

    /// Return the longest contiguous run of readable body bytes at `offset`, or an empty slice at
    /// the end of the filled part.
    pub fn chunkAt(self: *Slab, object: *Object, offset: u64) []const u8 {
        const readable = object.filled();
        if (offset >= readable) return &.{};
        if (!object.hasExtents()) {
            const base: [*]const u8 = @ptrCast(object);
            return base[object.headLength() + offset .. object.headLength() + readable];
        }
        const run = self.extentAt(object, offset);
        return run[0..@min(run.len, readable - offset)];
    }

    pub fn extentHeaderIfAny(self: *Slab, object: *const Object) ?*ExtentHeader {
        return if (object.hasExtents()) self.extentHeader(object) else null;
    }

    pub fn extentHeader(self: *Slab, object: *const Object) *ExtentHeader {
        _ = self;
        return object.extentHeader();
    }

    /// Return an object's extents. The count is loaded before the table, which is safe because a
    /// new table always contains all entries of the old one.
    pub fn extents(self: *Slab, object: *const Object) []Extent {
        const header = self.extentHeader(object);
        const count = header.count.load(.acquire);
        return self.extentTable(header)[0..count];
    }

    pub fn tableAt(self: *Slab, granule: u32) *object_layout.TableHeader {
        return @ptrCast(self.pages.objectAt(.ofGranule(granule)));
    }

    pub fn extentTable(self: *Slab, header: *ExtentHeader) [*]Extent {
        const table = header.table.load(.acquire);
        if (table == 0) return @ptrFromInt(@intFromPtr(header) + @sizeOf(ExtentHeader));
        const table_address = @intFromPtr(self.tableAt(table));
        return @ptrFromInt(table_address + @sizeOf(object_layout.TableHeader));
    }

    /// Return the bytes from `offset` to the end of its extent, filled or not. `offset` must be
    /// within the extents.
    pub fn extentAt(self: *Slab, object: *const Object, offset: u64) []u8 {
        const entries = self.extents(object);
        const unit: u32 = @intCast(offset / unit_bytes);
        var low: usize = 0;
        var high: usize = entries.len - 1;
        while (low < high) {
            const middle = (low + high) / 2;
            if (entries[middle].end > unit) high = middle else low = middle + 1;
        }
        const start = if (low == 0) 0 else @as(u64, entries[low - 1].end) * unit_bytes;
        const end = @as(u64, entries[low].end) * unit_bytes;
        const base: [*]u8 = @ptrCast(self.pages.objectAt(entries[low].location()));
        return base[offset - start .. end - start];
    }
};
