//! Tracks which parts of the cache file are in memory, and enforces the memory budget.
//!
//! There is one residency bit per granule. For an anonymous arena everything is resident, and each
//! call costs one comparison.
//!
//! The kernel does not report page cache evictions, and asking costs a system call. The cache
//! therefore stays within a budget below physical memory, drops the excess itself, and trusts its
//! own bits. `audit` corrects them after external memory pressure. A wrong bit affects only
//! latency, because the mapping always returns the right bytes.
//!
//! Body data that enters memory from disk is verified (granule_checksums.zig) before it is reported
//! as ready. This includes data that was already in the page cache at startup.
//!
//! Functions documented as blocking may wait for the disk. The others take no lock and make no
//! system call, except those that queue a read.
const std = @import("std");
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const sys = @import("../sys.zig");
const threads = @import("../threads.zig");
const size_class = @import("../size_class.zig");
const residency_bitmap = @import("residency_bitmap.zig");
const direct_io = @import("direct_io.zig");
const File = @import("mapped_file.zig").File;
const GranuleChecksums = @import("granule_checksums.zig").GranuleChecksums;
const IoThreads = @import("io_threads.zig").IoThreads;
const Replacement = @import("page_replacement.zig").Replacement;
const DirectBuffer = direct_io.DirectBuffer;
const Span = residency_bitmap.Span;

/// Number of striped page locks, which keep a drop from undoing a concurrent load.
const lock_count = 1024;
/// Resident pages checked per audit: normally, and at most while evicted pages keep turning up.
const audited_min = 64;
const audited_max = 8192;
/// Pages that one audit examines to find the resident ones.
const audit_steps_max = 1 << 16;
/// The kernel keeps the page tables of dropped data, which take 1/512 of its size. They are freed
/// if the file is more than this many times as large as its memory.
const kept_page_tables_ratio = 32;
/// 1/spare_share of the budget is reserved for the first bytes of fills, so that small responses
/// are stored immediately while large downloads wait for a slow disk.
const spare_share = 16;
/// New fills are rejected for this long after a failed write, since their clients would be cut off.
const write_backoff_us = 30_000_000;

pub const Counters = struct {
    disk_reads: Atomic(u64) = .init(0),
    disk_read_bytes: Atomic(u64) = .init(0),
    disk_read_us: Atomic(u64) = .init(0),
    disk_written_bytes: Atomic(u64) = .init(0),
    disk_errors: Atomic(u64) = .init(0),
    /// Bytes that the kernel evicted from the page cache.
    reclaimed_bytes: Atomic(u64) = .init(0),
};

pub const Residency = struct {
    /// Empty for an anonymous arena.
    pages: anonymous_mappings.Table(residency_bitmap.Page) = .{},
    file: File = .{},
    checksums: *const GranuleChecksums = &.{},
    /// Whether the file is larger than its memory budget.
    is_memory_limited: bool = false,
    bytes_max: u64 = 0,
    /// The budget in granules, excluding the direct I/O buffers.
    count_max: u64 = 0,
    count: Atomic(u64) align(64) = .init(0),
    /// Whether write-back failed. Memory may hold the only copy, so nothing is dropped until the
    /// maintenance thread has rewritten it.
    has_failed: Atomic(bool) = .init(false),
    sync_mutex: threads.Mutex = .{},
    backoff_until_us: Atomic(u64) = .init(0),
    counters: Counters = .{},
    replacement: Replacement = .{},
    direct_buffers: direct_io.DirectBufferPool = .{},
    io_threads: IoThreads = .{},
    audited: u32 = 0,
    /// No page from this one on has been resident or held, so scans stop here.
    page_end: Atomic(u32) = .init(1),
    locks: [lock_count]threads.Mutex = @splat(.{}),

    /// Take ownership of the file's descriptor, even on failure. A `memory_bytes` of 0 means no
    /// limit.
    pub fn init(
        self: *Residency,
        failpoint: *anonymous_mappings.Failpoint,
        path: [*:0]const u8,
        file: File,
        checksums: *const GranuleChecksums,
        memory_bytes: u64,
    ) anonymous_mappings.Error!void {
        const is_memory_limited = memory_bytes != 0 and memory_bytes < file.bytes.len;
        self.* = .{ .file = file, .checksums = checksums, .is_memory_limited = is_memory_limited };
        errdefer self.deinit();
        self.bytes_max = if (is_memory_limited) memory_bytes else file.bytes.len;
        if (is_memory_limited) try self.direct_buffers.init(failpoint, path, memory_bytes);
        const buffer_count = self.direct_buffers.all.items.len;
        self.count_max =
            (self.bytes_max - buffer_count * direct_io.buffer_bytes) / residency_bitmap.bytes;
        const page_count = file.bytes.len / size_class.page_bytes;
        self.pages = try .initSparse(failpoint, page_count);
        self.replacement.queue.ring = try .initSparse(failpoint, page_count);
        self.io_threads.queue.ring = try .initSparse(failpoint, page_count + buffer_count);
    }

    pub fn deinit(self: *Residency) void {
        self.io_threads.stop();
        self.io_threads.queue.ring.deinit();
        self.replacement.queue.ring.deinit();
        self.direct_buffers.deinit();
        self.pages.deinit();
        if (self.file.descriptor >= 0) _ = std.c.close(self.file.descriptor);
        self.file = .{};
    }

    /// Close the file and treat everything as resident from now on, as in an anonymous arena. The
    /// tables remain, because a response may still refer to a finished read.
    pub fn detach(self: *Residency) void {
        _ = std.c.close(self.file.descriptor);
        self.file.descriptor = -1;
        self.is_memory_limited = false;
    }

    pub fn hasFile(self: *const Residency) bool {
        return self.file.descriptor >= 0;
    }

    /// Whether a new fill can expect its disk writes to succeed.
    pub fn isWritable(self: *const Residency) bool {
        const until_us = self.backoff_until_us.load(.monotonic);
        return !self.has_failed.load(.acquire) and
            (until_us == 0 or sys.monotonicMicroseconds() >= until_us);
    }

    // In the following functions, `bytes` is a nonempty range within one slab page.

    pub fn spanOf(self: *const Residency, bytes: []const u8) Span {
        return .of(self.offsetOf(bytes), bytes.len);
    }

    pub fn offsetOf(self: *const Residency, bytes: []const u8) u64 {
        return @intFromPtr(bytes.ptr) - @intFromPtr(self.file.bytes.ptr);
    }

    fn missing(self: *const Residency, span: Span) Span {
        return span.only(~self.pages.items[span.page].resident.load(.seq_cst));
    }

    /// Return the part of `span` that must be read or verified before it is served.
    fn unready(self: *const Residency, span: Span) Span {
        const page = &self.pages.items[span.page];
        return span.only(~(page.resident.load(.seq_cst) & page.verified.load(.seq_cst)));
    }

    /// Whether `bytes` can be accessed without a disk read, even if they are not verified.
    pub fn isResident(self: *const Residency, bytes: []const u8) bool {
        return !self.hasFile() or self.missing(self.spanOf(bytes)).mask == 0;
    }

    /// Return the length of the prefix of `bytes` that is resident and verified.
    pub fn readyLength(self: *const Residency, bytes: []const u8) usize {
        if (!self.hasFile()) return bytes.len;
        const absent = self.unready(self.spanOf(bytes)).mask;
        if (absent == 0) return bytes.len;
        return @as(usize, @ctz(absent)) * residency_bitmap.bytes -|
            self.offsetOf(bytes) % size_class.page_bytes;
    }

    /// Record an access. Set `is_loading` if the caller requested loads, so that young granules,
    /// which may be its own, do not count as reused.
    pub fn recordAccess(self: *Residency, bytes: []const u8, is_loading: bool) void {
        if (!self.is_memory_limited) return;
        const span = self.spanOf(bytes);
        const page = &self.pages.items[span.page];
        const mask = if (is_loading) span.mask & ~page.young.load(.monotonic) else span.mask;
        if (mask & ~page.used.load(.monotonic) != 0) _ = page.used.fetchOr(mask, .monotonic);
    }

    /// Record that the caller has just written or verified `bytes`. A granule that starts before
    /// them keeps its state.
    pub fn markVerified(self: *Residency, bytes: []const u8) void {
        if (!self.hasFile()) return;
        const span = self.startingIn(bytes);
        const page = &self.pages.items[span.page];
        if (page.unreadable.load(.monotonic) & span.mask != 0) {
            _ = page.unreadable.fetchAnd(~span.mask, .release);
        }
        if (span.mask & ~page.verified.load(.monotonic) != 0) {
            _ = page.verified.fetchOr(span.mask, .seq_cst);
        }
    }

    /// Return the granules that start within `bytes`.
    fn startingIn(self: *const Residency, bytes: []const u8) Span {
        const span = self.spanOf(bytes);
        if (self.offsetOf(bytes) % residency_bitmap.bytes == 0) return span;
        return span.only(span.mask -% 1);
    }

    /// Queue a read of the part of `bytes` that is not ready. Listeners are notified when it ends.
    pub fn request(self: *Residency, bytes: []const u8) void {
        const span = self.unready(self.spanOf(bytes));
        if (span.mask != 0) self.io_threads.request(self.pages.items, span);
    }

    /// Whether a read of any part of `span` is pending.
    pub fn isWanted(self: *const Residency, span: Span) bool {
        return self.pages.items[span.page].wanted.load(.seq_cst) & span.mask != 0;
    }

    pub fn isUnreadable(self: *const Residency, span: Span) bool {
        return self.pages.items[span.page].unreadable.load(.acquire) & span.mask != 0;
    }

    /// Load `bytes` into memory, blocking. Returns false on a disk error or corrupt data.
    pub fn load(self: *Residency, bytes: []const u8) bool {
        if (self.readyLength(bytes) == bytes.len) return true;
        defer self.trim();
        return self.loadSpan(self.spanOf(bytes));
    }

    /// Load `bytes` for a single use, blocking. Returns the newly loaded span, to be passed to
    /// `release`, or null if `load` fails. Does nothing if `bytes` are resident.
    pub fn borrow(self: *Residency, bytes: []const u8) ?Span {
        if (self.isResident(bytes)) return .{ .page = 0, .mask = 0 };
        const absent = self.missing(self.spanOf(bytes));
        return if (self.load(bytes)) absent else null;
    }

    /// Drop a span returned by `borrow`. Blocking.
    pub fn release(self: *Residency, span: Span) void {
        if (!self.is_memory_limited or span.mask == 0 or self.has_failed.load(.acquire)) return;
        self.drop(span, false);
    }

    /// Write fill data to the file, blocking. The rest of the last granule must be unused. Returns
    /// false on a disk error. Update the checksums next, and then call `admitWritten`.
    pub fn write(self: *Residency, target: []u8, data: []const u8) bool {
        if (!self.file.write(self.offsetOf(target), data)) {
            self.backoff_until_us.store(sys.monotonicMicroseconds() + write_backoff_us, .monotonic);
            return self.countError();
        }
        add(&self.counters.disk_written_bytes, data.len);
        return true;
    }

    /// Make the bytes of a `write` ready, blocking. Returns false if `load` would.
    pub fn admitWritten(
        self: *Residency,
        target: []u8,
        part: struct { ends_slot: bool, is_early: bool },
    ) bool {
        const span = self.spanOf(target);
        const page = &self.pages.items[span.page];
        // These bits describe the slot's previous object.
        _ = page.used.fetchAnd(~span.mask, .monotonic);
        if (!self.enter(span, self.startingIn(target).mask)) return false;
        // Keep few pages dirty, so that the kernel does not throttle threads that update heads.
        if (part.ends_slot and self.is_memory_limited) {
            self.file.writeBehind(
                @as(u64, span.page) * size_class.page_bytes,
                size_class.page_bytes,
            );
        }
        if (part.is_early) self.trimTo(self.count_max) else self.trim();
        return true;
    }

    /// Keep `bytes` in memory from now on. Returns false and changes nothing if not resident.
    pub fn tryHold(self: *Residency, bytes: []const u8) bool {
        if (!self.hasFile()) return true;
        self.markHeld(bytes);
        // `drop` clears the resident bits before it reads the held bits, so one side sees the
        // other.
        if (self.isResident(bytes)) return true;
        self.releaseHold(bytes);
        return false;
    }

    /// Load `bytes` and keep them in memory, blocking. Returns false on a disk error.
    pub fn hold(self: *Residency, bytes: []const u8) bool {
        if (!self.hasFile()) return true;
        self.markHeld(bytes);
        if (self.load(bytes)) return true;
        self.releaseHold(bytes);
        return false;
    }

    /// Keep `bytes` in memory once they are loaded, which the next audit does.
    pub fn markHeld(self: *Residency, bytes: []const u8) void {
        const span = self.spanOf(bytes);
        self.extendTo(span.page);
        _ = self.pages.items[span.page].held.fetchOr(span.mask, .seq_cst);
    }

    pub fn releaseHold(self: *Residency, bytes: []const u8) void {
        if (!self.hasFile()) return;
        const span = self.spanOf(bytes);
        _ = self.pages.items[span.page].held.fetchAnd(~span.mask, .seq_cst);
    }

    // Direct I/O.

    /// Whether `span` has had no recent access, and so does not yet deserve memory.
    pub fn isCold(self: *const Residency, span: Span) bool {
        return !self.isWanted(span) and
            self.pages.items[span.page].used.load(.monotonic) & span.mask == 0;
    }

    /// Whether no part of `bytes` is resident. Only then is the copy on disk known to be current.
    pub fn isAbsent(self: *const Residency, bytes: []const u8) bool {
        const span = self.spanOf(bytes);
        return self.missing(span).mask == span.mask;
    }

    /// Queue a direct read, and mark its granules as accessed for the next request. Listeners are
    /// notified when it ends.
    pub fn requestDirect(self: *Residency, direct_buffer: *DirectBuffer) void {
        for (direct_buffer.parts[0..direct_buffer.part_count]) |part| {
            const span = Span.of(part.offset, part.length);
            _ = self.pages.items[span.page].used.fetchOr(span.mask, .monotonic);
        }
        direct_buffer.state.store(.reading, .seq_cst);
        self.io_threads.push(self.jobOf(direct_buffer));
    }

    pub fn jobOf(self: *const Residency, direct_buffer: *const DirectBuffer) u32 {
        return @intCast(self.pages.items.len + (direct_buffer - self.direct_buffers.all.items.ptr));
    }

    /// Perform a queued direct read. Blocking.
    pub fn readDirect(self: *Residency, reader: *direct_io.Reader, job: u32) void {
        const direct_buffer = &self.direct_buffers.all.items[job - self.pages.items.len];
        const began_us = sys.monotonicMicroseconds();
        // After a failed write, the disk may differ from memory.
        const is_read = reader.read(self.direct_buffers.descriptor, direct_buffer) and
            !self.has_failed.load(.acquire);
        if (is_read) self.countRead(direct_buffer.length(), began_us);
        // Corrupt data counts as a failed read. The response then loads it, which marks it.
        self.direct_buffers.finish(direct_buffer, is_read and self.isIntact(direct_buffer));
    }

    fn isIntact(self: *const Residency, direct_buffer: *const DirectBuffer) bool {
        var rest = direct_buffer.buffer;
        for (direct_buffer.parts[0..direct_buffer.part_count]) |part| {
            if (self.checksums.findCorrupt(part.offset, rest[0..part.length]) != 0) return false;
            rest = rest[part.length..];
        }
        return true;
    }

    fn countRead(self: *Residency, length: u64, began_us: u64) void {
        add(&self.counters.disk_reads, 1);
        add(&self.counters.disk_read_bytes, length);
        add(&self.counters.disk_read_us, sys.monotonicMicroseconds() - began_us);
    }

    // Loading and dropping. All of these functions block.

    /// Load and verify the part of `span` that is not ready. Returns false on a disk error or
    /// corrupt data. Call `trim` afterward.
    pub fn loadSpan(self: *Residency, span: Span) bool {
        if (self.unready(span).mask == 0) return true;
        const absent = self.missing(span);
        const began_us = sys.monotonicMicroseconds();
        defer if (absent.mask != 0) {
            self.countRead(@as(u64, @popCount(absent.mask)) * residency_bitmap.bytes, began_us);
        };
        return self.enter(span, 0);
    }

    /// Make `span` ready. The granules in `written` have just been written, and are not verified.
    fn enter(self: *Residency, span: Span, written: u64) bool {
        const page = &self.pages.items[span.page];
        self.locks[span.page % lock_count].lock();
        defer self.locks[span.page % lock_count].unlock();
        _ = page.unreadable.fetchAnd(~written, .release);
        var corrupt: u64 = 0;
        var left = self.unready(span);
        while (left.takeRun()) |run| {
            if (!self.file.read(run.offset, run.length)) {
                _ = page.unreadable.fetchOr(run.mask | left.mask, .release);
                return self.countError();
            }
            // Held granules contain heads and extent tables, which have their own checksums.
            corrupt |= self.findCorrupt(span.only(run.mask & ~written & ~page.held.load(.seq_cst)));
            _ = page.unreadable.fetchAnd(~run.mask | corrupt, .release);
            _ = page.unreadable.fetchOr(corrupt, .release);
            _ = page.verified.fetchAnd(~corrupt, .seq_cst);
            _ = page.verified.fetchOr(run.mask & ~corrupt, .seq_cst);
            const loaded = self.missing(span.only(run.mask));
            if (self.is_memory_limited) self.replacement.admit(self.pages.items, loaded);
            self.set(loaded);
        }
        return corrupt == 0;
    }

    /// Return the mask of the granules of a resident span that fail their checksum.
    fn findCorrupt(self: *const Residency, span: Span) u64 {
        var corrupt: u64 = 0;
        var left = span;
        while (left.takeRun()) |run| {
            const run_bytes = self.file.bytes[run.offset..][0..run.length];
            const corrupt_in_run = self.checksums.findCorrupt(run.offset, run_bytes);
            corrupt |= corrupt_in_run << @intCast(@ctz(run.mask));
        }
        return corrupt;
    }

    /// Drop granules until memory use is within the budget.
    pub fn trim(self: *Residency) void {
        if (self.is_memory_limited) self.trimTo(self.count_max - self.count_max / spare_share);
    }

    fn trimTo(self: *Residency, count: u64) void {
        while (self.count.load(.monotonic) > count and !self.has_failed.load(.acquire)) {
            const page_end = self.page_end.load(.monotonic);
            const victim =
                self.replacement.choose(self.pages.items, page_end, self.count_max) orelse return;
            self.drop(victim.span, victim.is_young);
        }
    }

    fn drop(self: *Residency, span: Span, is_remembered: bool) void {
        const page = &self.pages.items[span.page];
        self.locks[span.page % lock_count].lock();
        defer self.locks[span.page % lock_count].unlock();
        const cleared = self.clear(span);
        const held = page.held.load(.seq_cst);
        // Keep granules accessed since they were chosen, or their sender would block.
        const staying = held | page.used.load(.seq_cst);
        self.set(cleared.only(staying));
        const leaving = cleared.only(~staying);
        _ = page.verified.fetchAnd(~leaving.mask, .seq_cst);
        self.replacement.remove(self.pages.items, leaving, is_remembered);
        // Include adjacent nonresident granules, because the kernel only drops whole folios.
        var absent = self.missing(.{ .page = span.page, .mask = ~held });
        while (absent.takeRun()) |run| {
            if (run.mask & leaving.mask == 0) continue;
            self.file.unmap(run.offset, run.length);
            if (!self.isOnDisk(run)) return self.set(leaving.only(run.mask | absent.mask));
            self.file.discard(run.offset, run.length);
        }
        if (leaving.mask != 0 and self.file.bytes.len / kept_page_tables_ratio > self.bytes_max) {
            const first = self.file.findPageTable(span.page * size_class.page_bytes);
            self.freePageTable(first);
            if (first[1] < (span.page + 1) * size_class.page_bytes) {
                self.freePageTable(self.file.findPageTable(first[1]));
            }
        }
    }

    /// Free the kernel's page table for a range of the file, unless part of it is resident.
    fn freePageTable(self: *Residency, range: [2]u64) void {
        const last = (range[1] - 1) / size_class.page_bytes;
        for (self.pages.items[range[0] / size_class.page_bytes .. last + 1]) |*page| {
            if (page.resident.load(.monotonic) != 0) return;
        }
        self.file.remap(range[0], range[1] - range[0]);
    }

    fn extendTo(self: *Residency, page: u32) void {
        if (page < self.page_end.load(.monotonic)) return;
        _ = self.page_end.fetchMax(page + 1, .monotonic);
    }

    /// Wait for write-back and return whether it succeeded. Serialized, because the error that one
    /// thread receives may concern another thread's data.
    fn isOnDisk(self: *Residency, run: residency_bitmap.Run) bool {
        self.sync_mutex.lock();
        defer self.sync_mutex.unlock();
        if (self.file.waitForDisk(run.offset, run.length)) return !self.has_failed.load(.acquire);
        self.has_failed.store(true, .release);
        return self.countError();
    }

    fn set(self: *Residency, span: Span) void {
        if (span.mask == 0) return;
        self.extendTo(span.page);
        const before = self.pages.items[span.page].resident.fetchOr(span.mask, .seq_cst);
        add(&self.count, @popCount(span.mask & ~before));
    }

    /// Clear the resident bits of `span` and return those that were set.
    fn clear(self: *Residency, span: Span) Span {
        const cleared =
            span.only(self.pages.items[span.page].resident.fetchAnd(~span.mask, .seq_cst));
        _ = self.count.fetchSub(@popCount(cleared.mask), .monotonic);
        return cleared;
    }

    /// At startup, mark what the previous process left in the page cache as resident.
    pub fn adopt(self: *Residency, page: u32) void {
        self.locks[page % lock_count].lock();
        defer self.locks[page % lock_count].unlock();
        self.set(.{ .page = page, .mask = self.file.present(page) });
    }

    /// Check a sample of supposedly resident pages with the kernel. Call periodically from one
    /// thread.
    pub fn audit(self: *Residency) void {
        var left: u32 = audited_min;
        var looked: u32 = 0;
        const page_end = self.page_end.load(.monotonic);
        for (0..@min(page_end, audit_steps_max)) |_| {
            if (left == 0 or looked == audited_max) break;
            self.audited = (self.audited + 1) % page_end;
            const page = &self.pages.items[self.audited];
            const held = page.held.load(.monotonic) & ~page.unreadable.load(.monotonic);
            if (page.resident.load(.monotonic) | held == 0) continue;
            left = if (self.correct(self.audited)) audited_min else left - 1;
            looked += 1;
            _ = self.loadSpan(.{ .page = self.audited, .mask = held });
        }
        self.trim();
    }

    /// Sync a page's resident bits with the kernel. Returns true if the kernel had evicted any.
    fn correct(self: *Residency, page: u32) bool {
        self.locks[page % lock_count].lock();
        defer self.locks[page % lock_count].unlock();
        const present = self.file.present(page);
        self.set(.{ .page = page, .mask = present });
        const gone = self.clear(.{ .page = page, .mask = ~present });
        if (gone.mask == 0) return false;
        _ = self.pages.items[page].verified.fetchAnd(~gone.mask, .seq_cst);
        self.replacement.remove(self.pages.items, gone, true);
        add(
            &self.counters.reclaimed_bytes,
            @as(u64, @popCount(gone.mask)) * residency_bitmap.bytes,
        );
        return true;
    }

    fn countError(self: *Residency) bool {
        add(&self.counters.disk_errors, 1);
        return false;
    }
};

fn add(counter: *Atomic(u64), amount: u64) void {
    _ = counter.fetchAdd(amount, .monotonic);
}
