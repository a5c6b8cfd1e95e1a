//! Residency: which bytes of an arena file are in memory, and how many may be.
//!
//! Owns: a bit for each granule that says so, and every step that changes one: bytes are loaded, written, dropped, or
//! found to be gone. Never: objects. An arena without a file is in memory, and all of this costs it one comparison.
//!
//! The kernel does not tell when it takes a page of a file away, and to ask costs a system call. So the cache stays
//! within a budget below what the machine has, drops by itself what is too much, and believes its own bits; `audit`
//! corrects them where something else has pressed on memory. A bit that is wrong costs time and never truth: the
//! mapping has the right bytes in any case.
//!
//! What says "waits" may wait for the disk. The rest takes no lock and makes no system call, but for `ask`.
const std = @import("std");
const Atomic = std.atomic.Value;
const memory = @import("../memory.zig");
const sys = @import("../sys.zig");
const threads = @import("../threads.zig");
const size_class = @import("../size_class.zig");
const granules = @import("residency_bitmap.zig");
const passages_of = @import("direct_io.zig");
const File = @import("mapped_file.zig").File;
const Loaders = @import("io_threads.zig").Loaders;
const Replacement = @import("replacement.zig").Replacement;
const Passage = passages_of.Passage;
const Span = granules.Span;

/// Pages share so many locks, which keep a drop from undoing a load.
const lock_count = 1024;
/// Pages in memory that an audit asks the kernel about, and the same while it finds that some are gone.
const audited_min = 64;
const audited_max = 8192;
/// Of the budget, this part is left free for the first bytes of fills: a page is stored at once, while downloads
/// wait for a slow disk to take what they have written.
const spare_share = 16;
/// After a write that the disk has refused no fill begins for so long: its clients would be cut.
const refusal_us = 30_000_000;

pub const Counters = struct {
    disk_reads: Atomic(u64) = .init(0),
    disk_read_bytes: Atomic(u64) = .init(0),
    disk_read_us: Atomic(u64) = .init(0),
    disk_written_bytes: Atomic(u64) = .init(0),
    disk_errors: Atomic(u64) = .init(0),
    /// What the kernel has taken away.
    reclaimed_bytes: Atomic(u64) = .init(0),
};

pub const Residency = struct {
    /// None without a file.
    pages: memory.Table(granules.Page) = .{},
    file: File = .{},
    /// The file is larger than the memory that it may have.
    is_scarce: bool = false,
    bytes_max: u64 = 0,
    /// Granules: those bytes without the passages'.
    count_max: u64 = 0,
    count: Atomic(u64) align(64) = .init(0),
    /// The disk has refused bytes, of which memory may have the only copy: nothing is dropped until the keeper has
    /// written them again.
    has_failed: Atomic(bool) = .init(false),
    sync_mutex: threads.Mutex = .{},
    refuses_until_us: Atomic(u64) = .init(0),
    counters: Counters = .{},
    replacement: Replacement = .{},
    passages: passages_of.Passages = .{},
    loaders: Loaders = .{},
    audited: u32 = 0,
    locks: [lock_count]threads.Mutex = @splat(.{}),

    /// Takes the descriptor over, also when it fails. `memory_bytes` 0: as many as the file has.
    pub fn init(self: *Residency, failpoint: *memory.Failpoint, path: [*:0]const u8, file: File, memory_bytes: u64) memory.Error!void {
        const is_scarce = memory_bytes != 0 and memory_bytes < file.bytes.len;
        self.* = .{ .file = file, .is_scarce = is_scarce };
        errdefer self.deinit();
        self.bytes_max = if (is_scarce) memory_bytes else file.bytes.len;
        if (is_scarce) try self.passages.init(failpoint, path, memory_bytes);
        const passage_count = self.passages.all.items.len;
        self.count_max = (self.bytes_max - passage_count * passages_of.buffer_bytes) / granules.bytes;
        const page_count = file.bytes.len / size_class.page_bytes;
        self.pages = try .init(failpoint, page_count);
        self.replacement.queue.places = try .init(failpoint, page_count);
        self.loaders.queue.places = try .init(failpoint, page_count + passage_count);
    }

    pub fn deinit(self: *Residency) void {
        self.loaders.stop();
        self.loaders.queue.places.deinit();
        self.replacement.queue.places.deinit();
        self.passages.deinit();
        self.pages.deinit();
        if (self.file.descriptor >= 0) _ = std.c.close(self.file.descriptor);
        self.file = .{};
    }

    pub fn hasFile(self: *const Residency) bool {
        return self.pages.items.len != 0;
    }

    /// Whether a fill that begins now can expect the disk to take its bytes.
    pub fn isWritable(self: *const Residency) bool {
        const until_us = self.refuses_until_us.load(.monotonic);
        return !self.has_failed.load(.acquire) and (until_us == 0 or sys.steadyMicroseconds() >= until_us);
    }

    // ------------------------------------------------------------ bytes of one page, 1 or more

    pub fn spanOf(self: *const Residency, bytes: []const u8) Span {
        return .of(self.offsetOf(bytes), bytes.len);
    }

    pub fn offsetOf(self: *const Residency, bytes: []const u8) u64 {
        return @intFromPtr(bytes.ptr) - @intFromPtr(self.file.bytes.ptr);
    }

    fn missing(self: *const Residency, span: Span) Span {
        return span.only(~self.pages.items[span.page].resident.load(.seq_cst));
    }

    /// How many of them can be read at once, from the first on.
    pub fn readyLength(self: *const Residency, bytes: []const u8) usize {
        if (!self.hasFile()) return bytes.len;
        const absent = self.missing(self.spanOf(bytes)).mask;
        if (absent == 0) return bytes.len;
        return @as(usize, @ctz(absent)) * granules.bytes -| self.offsetOf(bytes) % size_class.page_bytes;
    }

    /// Somebody wants them again. `is_loading`: he has bytes loaded for himself, and the young ones may be those.
    pub fn noteUse(self: *Residency, bytes: []const u8, is_loading: bool) void {
        if (!self.is_scarce) return;
        const span = self.spanOf(bytes);
        const page = &self.pages.items[span.page];
        const mask = if (is_loading) span.mask & ~page.young.load(.monotonic) else span.mask;
        if (mask & ~page.used.load(.monotonic) != 0) _ = page.used.fetchOr(mask, .monotonic);
    }

    /// A loader brings those that are not in memory, and tells the listeners.
    pub fn ask(self: *Residency, bytes: []const u8) void {
        const span = self.missing(self.spanOf(bytes));
        if (span.mask != 0) self.loaders.ask(self.pages.items, span);
    }

    /// Whether the listeners are yet to hear of some of them.
    pub fn isWanted(self: *const Residency, span: Span) bool {
        return self.pages.items[span.page].wanted.load(.seq_cst) & span.mask != 0;
    }

    pub fn isUnreadable(self: *const Residency, span: Span) bool {
        return self.pages.items[span.page].unreadable.load(.acquire) & span.mask != 0;
    }

    /// Waits until they are in memory. False: the disk cannot read them.
    pub fn load(self: *Residency, bytes: []const u8) bool {
        if (self.readyLength(bytes) == bytes.len) return true;
        defer self.trim();
        return self.bring(self.spanOf(bytes));
    }

    /// Waits. As `load`, for one look; what this gives goes to `giveBack` afterwards.
    pub fn borrow(self: *Residency, bytes: []const u8) ?Span {
        if (!self.hasFile()) return .{ .page = 0, .mask = 0 };
        const absent = self.missing(self.spanOf(bytes));
        return if (self.load(bytes)) absent else null;
    }

    /// Waits.
    pub fn giveBack(self: *Residency, span: Span) void {
        if (!self.is_scarce or span.mask == 0 or self.has_failed.load(.acquire)) return;
        self.drop(span, false);
    }

    /// Waits. Writes bytes of a fill, behind which nothing of their last granule is in use.
    pub fn store(self: *Residency, room: []u8, data: []const u8, part: struct { ends_slot: bool, is_early: bool }) bool {
        const span = self.spanOf(room);
        const page = &self.pages.items[span.page];
        if (!self.file.write(self.offsetOf(room), data)) {
            self.refuses_until_us.store(sys.steadyMicroseconds() + refusal_us, .monotonic);
            return self.countError();
        }
        add(&self.counters.disk_written_bytes, data.len);
        // What was known of them is of the object before this one.
        _ = page.unreadable.fetchAnd(~span.mask, .release);
        _ = page.used.fetchAnd(~span.mask, .monotonic);
        if (!self.enter(span)) return false;
        // So little waits to be written that the kernel has no reason to slow down whoever changes a head.
        if (part.ends_slot and self.is_scarce) self.file.writeBehind(@as(u64, span.page) * size_class.page_bytes, size_class.page_bytes);
        if (part.is_early) self.trimTo(self.count_max) else self.trim();
        return true;
    }

    /// They stay in memory from now on, if they are there. False: they are not, and nothing has changed.
    pub fn tryHold(self: *Residency, bytes: []const u8) bool {
        if (!self.hasFile()) return true;
        self.markHeld(bytes);
        // Whoever drops clears its bits first and looks at ours then.
        if (self.readyLength(bytes) == bytes.len) return true;
        self.letGo(bytes);
        return false;
    }

    /// Waits. They are in memory and stay there; false: the disk cannot read them.
    pub fn hold(self: *Residency, bytes: []const u8) bool {
        if (!self.hasFile()) return true;
        self.markHeld(bytes);
        if (self.load(bytes)) return true;
        self.letGo(bytes);
        return false;
    }

    /// They stay once they are there; the next audit sees to that.
    pub fn markHeld(self: *Residency, bytes: []const u8) void {
        const span = self.spanOf(bytes);
        _ = self.pages.items[span.page].held.fetchOr(span.mask, .seq_cst);
    }

    pub fn letGo(self: *Residency, bytes: []const u8) void {
        if (!self.hasFile()) return;
        const span = self.spanOf(bytes);
        _ = self.pages.items[span.page].held.fetchAnd(~span.mask, .seq_cst);
    }

    // ------------------------------------------------------------ passages

    /// Whether nobody has wanted these granules of late, so that they are not worth memory yet.
    pub fn isForgotten(self: *const Residency, span: Span) bool {
        return !self.isWanted(span) and self.pages.items[span.page].used.load(.monotonic) & span.mask == 0;
    }

    /// Whether none of them is in memory. Only of those the disk is known to have taken what was written.
    pub fn isAbsent(self: *const Residency, bytes: []const u8) bool {
        const span = self.spanOf(bytes);
        return self.missing(span).mask == span.mask;
    }

    /// A loader reads its parts, and tells the listeners. Who wants them next finds them remembered.
    pub fn askThrough(self: *Residency, passage: *Passage) void {
        for (passage.parts[0..passage.part_count]) |part| {
            const span = Span.of(part.offset, part.length);
            _ = self.pages.items[span.page].used.fetchOr(span.mask, .monotonic);
        }
        passage.state.store(.reading, .seq_cst);
        self.loaders.push(self.jobOf(passage));
    }

    pub fn jobOf(self: *const Residency, passage: *const Passage) u32 {
        return @intCast(self.pages.items.len + (passage - self.passages.all.items.ptr));
    }

    /// Waits.
    pub fn readPassage(self: *Residency, reader: *passages_of.Reader, job: u32) void {
        const passage = &self.passages.all.items[job - self.pages.items.len];
        const began_us = sys.steadyMicroseconds();
        // After a refused write the disk may have other bytes than memory.
        const is_read = reader.read(self.passages.descriptor, passage) and !self.has_failed.load(.acquire);
        if (is_read) self.countRead(passage.length(), began_us);
        self.passages.finish(passage, is_read);
    }

    fn countRead(self: *Residency, length: u64, began_us: u64) void {
        add(&self.counters.disk_reads, 1);
        add(&self.counters.disk_read_bytes, length);
        add(&self.counters.disk_read_us, sys.steadyMicroseconds() - began_us);
    }

    // ------------------------------------------------------------ coming and going; all of it waits

    /// Whoever calls this calls `trim` afterwards.
    pub fn bring(self: *Residency, span: Span) bool {
        const absent = self.missing(span);
        if (absent.mask == 0) return true;
        const began_us = sys.steadyMicroseconds();
        defer self.countRead(@as(u64, @popCount(absent.mask)) * granules.bytes, began_us);
        return self.enter(absent);
    }

    fn enter(self: *Residency, span: Span) bool {
        const page = &self.pages.items[span.page];
        self.locks[span.page % lock_count].lock();
        defer self.locks[span.page % lock_count].unlock();
        var absent = self.missing(span);
        while (absent.takeRun()) |run| {
            if (!self.file.read(run.offset, run.length)) {
                _ = page.unreadable.fetchOr(run.mask | absent.mask, .release);
                return self.countError();
            }
            _ = page.unreadable.fetchAnd(~run.mask, .release);
            if (self.is_scarce) self.replacement.admit(self.pages.items, span.only(run.mask));
            self.set(span.only(run.mask));
        }
        return true;
    }

    /// Drops what is beyond the budget.
    pub fn trim(self: *Residency) void {
        if (self.is_scarce) self.trimTo(self.count_max - self.count_max / spare_share);
    }

    fn trimTo(self: *Residency, count: u64) void {
        while (self.count.load(.monotonic) > count and !self.has_failed.load(.acquire)) {
            const victim = self.replacement.choose(self.pages.items, self.count_max) orelse return;
            self.drop(victim.span, victim.is_young);
        }
    }

    fn drop(self: *Residency, span: Span, is_remembered: bool) void {
        const page = &self.pages.items[span.page];
        self.locks[span.page % lock_count].lock();
        defer self.locks[span.page % lock_count].unlock();
        const cleared = self.clear(span);
        const held = page.held.load(.seq_cst);
        // Who has begun to send them since they were chosen would wait.
        const staying = held | page.used.load(.seq_cst);
        self.set(cleared.only(staying));
        const leaving = cleared.only(~staying);
        self.replacement.remove(self.pages.items, leaving, is_remembered);
        // With all that is gone beside them: the kernel keeps pages in groups, and drops only a whole one.
        var absent = self.missing(.{ .page = span.page, .mask = ~held });
        while (absent.takeRun()) |run| {
            if (run.mask & leaving.mask == 0) continue;
            self.file.unmap(run.offset, run.length);
            if (!self.isOnDisk(run)) return self.set(leaving.only(run.mask | absent.mask));
            self.file.discard(run.offset, run.length);
        }
    }

    /// One thread at a time: the refusal that it hears of may be that of another one's bytes.
    fn isOnDisk(self: *Residency, run: granules.Run) bool {
        self.sync_mutex.lock();
        defer self.sync_mutex.unlock();
        if (self.file.waitForDisk(run.offset, run.length)) return !self.has_failed.load(.acquire);
        self.has_failed.store(true, .release);
        return self.countError();
    }

    fn set(self: *Residency, span: Span) void {
        const before = self.pages.items[span.page].resident.fetchOr(span.mask, .seq_cst);
        add(&self.count, @popCount(span.mask & ~before));
    }

    /// Gives those that were set.
    fn clear(self: *Residency, span: Span) Span {
        const cleared = span.only(self.pages.items[span.page].resident.fetchAnd(~span.mask, .seq_cst));
        _ = self.count.fetchSub(@popCount(cleared.mask), .monotonic);
        return cleared;
    }

    /// At the start: what the kernel has of a page from the process before this one counts.
    pub fn adopt(self: *Residency, page: u32) void {
        self.locks[page % lock_count].lock();
        defer self.locks[page % lock_count].unlock();
        self.set(.{ .page = page, .mask = self.file.present(page) });
    }

    /// One thread, now and then: asks the kernel about some of what is believed to be in memory.
    pub fn audit(self: *Residency) void {
        var left: u32 = audited_min;
        var looked: u32 = 0;
        for (self.pages.items) |_| {
            if (left == 0 or looked == audited_max) break;
            self.audited = @intCast((self.audited + 1) % self.pages.items.len);
            const page = &self.pages.items[self.audited];
            const held = page.held.load(.monotonic) & ~page.unreadable.load(.monotonic);
            if (page.resident.load(.monotonic) | held == 0) continue;
            left = if (self.correct(self.audited)) audited_min else left - 1;
            looked += 1;
            _ = self.bring(.{ .page = self.audited, .mask = held });
        }
        self.trim();
    }

    /// Counts what the kernel has kept of a page. True: it has taken some away.
    fn correct(self: *Residency, page: u32) bool {
        self.locks[page % lock_count].lock();
        defer self.locks[page % lock_count].unlock();
        const present = self.file.present(page);
        self.set(.{ .page = page, .mask = present });
        const gone = self.clear(.{ .page = page, .mask = ~present });
        if (gone.mask == 0) return false;
        self.replacement.remove(self.pages.items, gone, true);
        add(&self.counters.reclaimed_bytes, @as(u64, @popCount(gone.mask)) * granules.bytes);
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
