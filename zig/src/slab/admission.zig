//! Admission: counts a request for an object that is not cached, and decides whether to store it.
//!
//! An object is always stored if it fits into space that is free or released. Otherwise the
//! eviction policy must grant it a lease.

const std = @import("std");
const size_class = @import("../size_class.zig");
const object_layout = @import("../arena/object_layout.zig");
const miss_cost = @import("../eviction/miss_cost.zig");
const fill = @import("fill.zig");
const head_classes = @import("head_classes.zig");
const page_rebalance = @import("maintenance/page_rebalance.zig");
const Lifetimes = @import("maintenance/eviction.zig").Lifetimes;
const Request = @import("../eviction/policy.zig").Request;
const Slab = @import("slab.zig").Slab;

/// An admitted object is popular from this many requests on.
const popular_frequency = 8;
/// The size that is assumed for a body of unknown length.
const assumed_bytes = 64 << 10;
/// What is assumed about a peer's object before it is fetched.
const peer_first_byte_us = 1000;
const peer_lifetime_s = 86_400;
/// Pages that no client has requested leave one part in this many unused. That is more than a full
/// cache frees in advance.
const reserve_divisor = 32;

pub const Rating = enum(u8) {
    /// Not admitted, and not requested before.
    cold,
    /// Not admitted, although it has been requested before.
    rejected,
    ordinary,
    popular,

    pub fn isAdmitted(self: Rating) bool {
        return self == .ordinary or self == .popular;
    }
};

/// Count the request that has fetched a response, and return whether to store it. A body of
/// unknown length is always stored.
pub fn admits(slab: *Slab, spec: *const fill.Spec, may_reject: bool) bool {
    const is_known = spec.body_length != object_layout.length_unknown;
    const lifetimes: Lifetimes = .{
        .born = spec.born,
        .expires = spec.expires,
        .stale_s = @max(spec.stale_while_revalidate, spec.stale_if_error),
        .has_validator = spec.etag_length != 0 or spec.last_modified != 0,
    };
    const head = object_layout.header_bytes + spec.key.len + spec.headers.len + spec.meta.len;
    const request: Request = .{
        .hash = slab.hashKey(spec.key).lo,
        .bytes = head + spec.headers_304.len + if (is_known) spec.body_length else assumed_bytes,
        .traits = spec.traits,
        .lifetime_s = lifetimes.uselessFrom() -| spec.born,
    };
    return decide(slab, request, may_reject and is_known).isAdmitted();
}

/// Count a request for an object that only a peer has, and return the policy's rating of it.
pub fn rate(slab: *Slab, hash: u64, known_bytes: ?u64) Rating {
    const size_bytes = known_bytes orelse assumed_bytes;
    const fetch_us = peer_first_byte_us + size_bytes / miss_cost.assumed_bytes_per_us;
    return decide(slab, .{
        .hash = hash,
        .bytes = size_bytes +| object_layout.header_bytes,
        .traits = .{ .fetch_time = .of(fetch_us) },
        .lifetime_s = peer_lifetime_s,
    }, true);
}

pub fn decide(slab: *Slab, request: Request, may_reject: bool) Rating {
    const eviction = &slab.eviction;
    if (eviction.sample.includes(request.hash)) eviction.addToSample(request, .unknown);
    slab.lock();
    defer slab.unlock();
    const candidate = eviction.policy.countMiss(request);
    const must_displace = may_reject and !fitsSpareSpace(slab, request.bytes);
    if (must_displace and !eviction.policy.admits(request.hash, &candidate)) {
        eviction.rejection_count += 1;
        return if (candidate.history.frequency == 1) .cold else .rejected;
    }
    return if (candidate.history.frequency >= popular_frequency) .popular else .ordinary;
}

/// Whether a response can be stored without evicting any object, even a released one.
pub fn fitsUnusedSpace(slab: *Slab, body_length: ?u64) bool {
    slab.lock();
    defer slab.unlock();
    const bytes = body_length orelse assumed_bytes;
    const head_bytes = if (fill.isInline(slab, 0, bytes)) bytes else 0;
    const class = head_classes.choose(slab, @max(head_bytes, object_layout.header_bytes));
    if (slab.pages.isAtBound(class)) return false;
    const unused_bytes = @as(u64, slab.pages.pool_count.load(.monotonic)) * size_class.page_bytes;
    const reserve_bytes = slab.eviction.policy.capacity_bytes / reserve_divisor;
    return unused_bytes > bytes +| @max(reserve_bytes, size_class.page_bytes);
}

fn fitsSpareSpace(slab: *Slab, bytes: u64) bool {
    const pages =
        slab.pages.pool_count.load(.monotonic) + slab.pages.countFree(size_class.page_class);
    if (fill.isInline(slab, 0, bytes)) {
        return pages > 0 or page_rebalance.countSpare(slab, head_classes.choose(slab, bytes)) > 0;
    }
    const plan = fill.Plan.make(slab, bytes);
    var needed = plan.pages;
    const tail = plan.tail[0..plan.tail_count];
    for (tail, 0..) |class, at| {
        // The first extent that finds no free slot takes a page, which also holds the later ones.
        const is_first_missing =
            slab.pages.countFree(class) == std.mem.countScalar(u8, tail[0..at], class);
        needed += @intFromBool(class == size_class.page_class or is_first_missing);
    }
    return needed <= pages;
}
