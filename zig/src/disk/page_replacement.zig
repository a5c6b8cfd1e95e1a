//! Replacement policy that selects which granules of the cache file to drop from memory.
//!
//! Newly loaded granules are *young* and enter a FIFO queue, which gets at least a quarter of the
//! memory. Those that reach its end without another access are dropped. The others stay as long as
//! they are accessed once per CLOCK revolution, so a large scan does not displace the working set.
//! A granule dropped from the queue keeps its access bit until the hand passes, and skips the queue
//! if it is reloaded before that. residency.zig carries out the decisions.
//!
//! Source: S3-FIFO (Yang et al., SOSP 2023), with CLOCK as the main queue and the access bit as the
//! ghost queue.
const residency_bitmap = @import("residency_bitmap.zig");
const Mutex = @import("../threads.zig").Mutex;
const Page = residency_bitmap.Page;
const Span = residency_bitmap.Span;

const young_share = 4;
/// Young granules kept even if heads use all the memory, so that loaded data lasts until it is
/// sent.
const young_count_min = (2 << 20) / residency_bitmap.bytes;

pub const Victim = struct { span: Span, is_young: bool };

pub const Replacement = struct {
    mutex: Mutex = .{},
    queue: residency_bitmap.Queue = .{},
    young_count: u64 = 0,
    hand: u32 = 0,

    /// Record that `span` was loaded into memory.
    pub fn admit(self: *Replacement, pages: []Page, span: Span) void {
        const page = &pages[span.page];
        self.mutex.lock();
        defer self.mutex.unlock();
        const known = page.used.fetchAnd(~span.mask, .monotonic);
        const young = span.mask & ~known;
        self.young_count += @popCount(young & ~page.young.fetchOr(young, .monotonic));
        if (young == 0 or page.is_queued) return;
        page.is_queued = true;
        self.queue.push(span.page);
    }

    /// Record that `span` left memory. With `is_remembered`, a prompt reload counts as a reuse.
    pub fn remove(self: *Replacement, pages: []Page, span: Span, is_remembered: bool) void {
        const page = &pages[span.page];
        self.mutex.lock();
        defer self.mutex.unlock();
        self.young_count -= @popCount(span.mask & page.young.fetchAnd(~span.mask, .monotonic));
        if (is_remembered) _ = page.used.fetchOr(span.mask, .monotonic);
    }

    /// Return the next granules to drop, given a budget of `count_max`, or null if none can be.
    /// Nothing is resident from `page_end` on.
    pub fn choose(self: *Replacement, pages: []Page, page_end: u32, count_max: u64) ?Victim {
        self.mutex.lock();
        defer self.mutex.unlock();
        return self.chooseYoung(pages, @max(count_max / young_share, young_count_min)) orelse
            self.chooseOld(pages[0..page_end]) orelse self.chooseYoung(pages, young_count_min);
    }

    fn chooseYoung(self: *Replacement, pages: []Page, kept_count: u64) ?Victim {
        while (self.young_count > kept_count) {
            const index = self.queue.pop() orelse break;
            const page = &pages[index];
            page.is_queued = false;
            const young = page.young.swap(0, .monotonic);
            self.young_count -= @popCount(young);
            const was_used = page.used.fetchAnd(~young, .monotonic);
            const unused = young & ~was_used & ~page.held.load(.monotonic);
            if (unused != 0) {
                return .{ .span = .{ .page = index, .mask = unused }, .is_young = true };
            }
        }
        return null;
    }

    fn chooseOld(self: *Replacement, pages: []Page) ?Victim {
        for (0..2 * pages.len) |_| {
            self.hand = @intCast((self.hand + 1) % pages.len);
            const page = &pages[self.hand];
            const young = page.young.load(.monotonic);
            const used = page.used.load(.monotonic);
            if (used & ~young != 0) _ = page.used.fetchAnd(young, .monotonic);
            const resident = page.resident.load(.monotonic);
            const unused = resident & ~young & ~used & ~page.held.load(.monotonic);
            if (unused != 0) {
                return .{ .span = .{ .page = self.hand, .mask = unused }, .is_young = false };
            }
        }
        return null;
    }
};
