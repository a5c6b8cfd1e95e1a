//! Lock-free intrusive stack of pages (Treiber stack).
//!
//! The head holds a page number and a version tag, which prevents ABA. The caller ensures that a
//! page is in at most one stack per link field (see slot_allocator.zig).

const std = @import("std");
const Atomic = std.atomic.Value;
const Page = @import("slot_allocator.zig").Page;
const none = @import("slot_allocator.zig").none;

const Head = packed struct(u64) { index: u32, tag: u32 };
const Link = enum { next, next_emptied };

pub const Stack = struct {
    head: Atomic(u64) = .init(@bitCast(Head{ .index = none, .tag = 0 })),

    inline fn linkOf(page: *Page, comptime link: Link) *Atomic(u32) {
        return &@field(page, @tagName(link));
    }

    fn swapHead(self: *Stack, from: Head, index: u32) bool {
        const to: Head = .{ .index = index, .tag = from.tag +% 1 };
        return self.head.cmpxchgWeak(@bitCast(from), @bitCast(to), .acq_rel, .monotonic) == null;
    }

    fn top(self: *const Stack) Head {
        return @bitCast(self.head.load(.acquire));
    }

    pub fn push(self: *Stack, pages: []Page, comptime link: Link, index: u32) void {
        while (true) {
            const head = self.top();
            linkOf(&pages[index], link).store(head.index, .release);
            if (self.swapHead(head, index)) return;
        }
    }

    pub fn pop(self: *Stack, pages: []Page, comptime link: Link) ?u32 {
        while (true) {
            const head = self.top();
            if (head.index == none) return null;
            // If another thread popped this page, the link is stale, and the tag check fails.
            const following = linkOf(&pages[head.index], link).load(.acquire);
            if (self.swapHead(head, following)) return head.index;
        }
    }

    /// Empty the stack and return the first page of its chain, or `none`.
    pub fn takeAll(self: *Stack) u32 {
        while (true) {
            const head = self.top();
            if (head.index == none) return none;
            if (self.swapHead(head, none)) return head.index;
        }
    }

    /// Remove one page from the top `depth_max` of a stack linked by `next`, and return whether it
    /// was there. Other threads briefly see the pages above it as absent.
    pub fn withdraw(self: *Stack, pages: []Page, wanted: u32, depth_max: u32) bool {
        var above: Stack = .{};
        defer while (above.pop(pages, .next)) |index| self.push(pages, .next, index);
        for (0..depth_max) |_| {
            const index = self.pop(pages, .next) orelse break;
            if (index == wanted) return true;
            above.push(pages, .next, index);
        }
        return false;
    }
};
