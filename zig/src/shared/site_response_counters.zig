//! Per-thread response counters for each site.
//!
//! Python assigns the rows (rules/site_table.zig). Only the owning thread writes them, so counting
//! needs no lock and shares no cache line.

const std = @import("std");
const abi_types = @import("abi_types.zig");

/// Unused rows take no physical memory. Row 0 counts requests without a site.
pub const row_count = 16384;
pub const time_buckets = 7;

const PageViews = extern struct { all: u64, without_wait: u64 };

/// `nc_site_counts` in neurocache.h.
pub const Row = extern struct {
    requests: u64,
    body_bytes: u64,
    hits: u64,
    lookups: u64,
    status_class: [4]u64,
    duration_sum_us: u64,
    duration: [time_buckets]u64,
    people: PageViews,
    crawlers: PageViews,

    pub fn count(
        self: *Row,
        access: *const abi_types.Access,
        has_response: bool,
        is_timed: bool,
    ) void {
        const Outcome = abi_types.Outcome;
        const outcome = access.outcome;
        abi_types.bump(&self.requests, 1);
        abi_types.bump(&self.body_bytes, access.body_bytes);
        const is_hit = isHit(outcome);
        if (is_hit) abi_types.bump(&self.hits, 1);
        if (is_hit or outcome < Outcome.bypass) abi_types.bump(&self.lookups, 1);
        if (has_response and access.status >= 200) {
            abi_types.bump(&self.status_class[access.status / 100 - 2], 1);
        }
        if (!is_timed) return;
        abi_types.bump(&self.duration_sum_us, access.duration_us);
        const bits = 32 - @as(usize, @clz(access.duration_us / 1000));
        abi_types.bump(&self.duration[@min((bits + 1) / 2, time_buckets - 1)], 1);
    }

    /// Count a response that page_views.zig has marked, unless it is an error or a part.
    pub fn countPageView(self: *Row, access: *const abi_types.Access, is_peer_hit: bool) void {
        if (access.status != 200 and access.status != 304) return;
        const is_crawler = access.flags & abi_types.AccessFlag.bot != 0;
        const views = if (is_crawler) &self.crawlers else &self.people;
        abi_types.bump(&views.all, 1);
        if (isHit(access.outcome) or is_peer_hit) abi_types.bump(&views.without_wait, 1);
    }

    /// Add a row that its thread may be updating concurrently.
    pub fn add(self: *Row, other: *const Row) void {
        const Words = [@sizeOf(Row) / 8]u64;
        for (@as(*Words, @ptrCast(self)), @as(*const Words, @ptrCast(other))) |*sum, *word| {
            sum.* +%= @atomicLoad(u64, word, .monotonic);
        }
    }
};

pub fn isHit(outcome: u8) bool {
    const Outcome = abi_types.Outcome;
    return outcome == Outcome.hit or outcome == Outcome.stale or outcome == Outcome.prefetched;
}

/// Allocate zeroed rows. Free them with `std.c.free`.
pub fn create() error{NoMemory}![]Row {
    const rows = std.c.calloc(row_count, @sizeOf(Row)) orelse return error.NoMemory;
    return @as([*]Row, @ptrCast(@alignCast(rows)))[0..row_count];
}

comptime {
    std.debug.assert(@sizeOf(Row) == 160);
}
