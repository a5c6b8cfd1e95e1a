//! Which bytes of an arena file leave memory when others have to come.
//!
//! Owns: that choice. Never: system calls; residency.zig carries it out.
//!
//! What comes is *young* and stands in a queue, which has a quarter of the memory at least. Who reaches its end without
//! having been asked for again leaves; the others stay for as long as they are used once in each round of a clock's
//! hand. So a download of everything passes through the queue and leaves the rest alone. A granule that leaves the queue
//! keeps its mark of use until the hand comes by: if it is loaded again before that, it is not young.
//!
//! Source: S3-FIFO (Yang et al., SOSP 2023), with a clock as its main queue and that mark as its ghost.
const std = @import("std");
const granules = @import("residency_bitmap.zig");
const Mutex = @import("../threads.zig").Mutex;
const Page = granules.Page;
const Span = granules.Span;

const young_share = 4;
/// So many stay, should heads have left no room for them: what is loaded must last until it is sent.
const young_count_min = (2 << 20) / granules.bytes;

pub const Victim = struct { span: Span, is_young: bool };

pub const Replacement = struct {
    mutex: Mutex = .{},
    queue: granules.Queue = .{},
    young_count: u64 = 0,
    hand: u32 = 0,

    /// These have come into memory.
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

    /// These have left it; `is_remembered`: it counts as a use when they come back soon.
    pub fn remove(self: *Replacement, pages: []Page, span: Span, is_remembered: bool) void {
        const page = &pages[span.page];
        self.mutex.lock();
        defer self.mutex.unlock();
        self.young_count -= @popCount(span.mask & page.young.fetchAnd(~span.mask, .monotonic));
        if (is_remembered) _ = page.used.fetchOr(span.mask, .monotonic);
    }

    /// What is to leave next, where memory has room for so many granules; null: nothing can.
    pub fn choose(self: *Replacement, pages: []Page, count_max: u64) ?Victim {
        self.mutex.lock();
        defer self.mutex.unlock();
        return self.chooseYoung(pages, @max(count_max / young_share, young_count_min)) orelse
            self.chooseOld(pages) orelse self.chooseYoung(pages, young_count_min);
    }

    fn chooseYoung(self: *Replacement, pages: []Page, kept_count: u64) ?Victim {
        while (self.young_count > kept_count) {
            const index = self.queue.pop() orelse break;
            const page = &pages[index];
            page.is_queued = false;
            const young = page.young.swap(0, .monotonic);
            self.young_count -= @popCount(young);
            const unused = young & ~page.used.fetchAnd(~young, .monotonic) & ~page.held.load(.monotonic);
            if (unused != 0) return .{ .span = .{ .page = index, .mask = unused }, .is_young = true };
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
            const unused = page.resident.load(.monotonic) & ~young & ~used & ~page.held.load(.monotonic);
            if (unused != 0) return .{ .span = .{ .page = self.hand, .mask = unused }, .is_young = false };
        }
        return null;
    }
};
