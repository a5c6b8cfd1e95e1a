//! Keeps a node from getting an old response back from its origin shield.
//!
//! A shield receives neither this node's purges nor its cutoffs, and misses the writes that pass it
//! by. Like a peer's copy, a response from its cache is therefore accepted only if the origin has
//! confirmed it since. Otherwise, the node repeats the request with a directive that makes the
//! shield revalidate its copy. If the copy is still old, the node uses the origins.

const std = @import("std");
const cache_groups = @import("../storing/cache_groups.zig");
const classification = @import("../../http/classification.zig");
const failure = @import("../failure.zig");
const freshness = @import("../../http/caching/freshness.zig");
const head_writer = @import("../../proxy/head_writer.zig");
const peers_request = @import("../peers/request.zig");
const reducing = @import("reducing.zig");
const tags = @import("../../http/caching/tags.zig");
const writes = @import("../peers/writes.zig");
const Error = @import("../state/error.zig").Error;
const Headers = @import("../../http/headers.zig").Headers;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// How much older than its Age a copy can be. The shield rounds both the time of its fetch and the
/// duration of that fetch to seconds.
const age_margin_s = 2;

const Currency = enum {
    current,
    /// The copy may be old. It is still better than an error, like this node's own outdated copies.
    doubtful,
    /// A write or a purge has followed its fetch.
    invalidated,
};

/// Discard a shield's response if it is an old copy. Returns true if the miss has then sent another
/// request, or has ended.
pub fn tryRejectOldCopy(miss: *Miss, scratch: *Scratch) Error!bool {
    // Further slices of a file are compared with the validator of its first response.
    if (!miss.origin.member.is_shield or miss.stage != .fetching or miss.slices.transfer != null or
        !classification.isCacheable(miss.origin.head.method))
    {
        return false;
    }
    const currency = try evaluateResponse(miss, scratch);
    if (currency == .current) return false;
    switch (miss.origin.shield_use) {
        .lookup => miss.origin.shield_use = .refresh,
        .refresh => miss.origin.shield_use = .last_resort,
        .last_resort => {
            if (currency == .doubtful and miss.cache.stale == null and miss.hasClient()) {
                miss.cache.store_rejection = .site_changed;
                return false;
            }
            try failure.respond(miss, scratch, .unavailable);
            return true;
        },
    }
    try reducing.resend(miss, scratch);
    return true;
}

fn evaluateResponse(miss: *const Miss, scratch: *Scratch) Scratch.Error!Currency {
    const input, const loop, const fetch = .{ &miss.input, miss.loop(), miss.fetch.? };
    var temporary = scratch.*;
    const headers = try Headers.parse(&temporary, fetch.reading.head.lines);
    if (!isFromCache(headers)) return .current;

    const age_s: u64 = @as(u64, freshness.parseAge(headers)) + age_margin_s;
    const fetched_us = fetch.started_us -| age_s * std.time.us_per_s;
    const key = input.primaryKey();
    if (loop.shared.purge_history.matchesPrefix(loop.slab, key, fetched_us) or
        writes.isInvalidatedSince(input, key, fetched_us))
    {
        return .invalidated;
    }
    for (try tags.parseGroups(&temporary, headers, "cache-groups")) |name| {
        const group = try cache_groups.qualify(input, &temporary, name);
        if (writes.isInvalidatedSince(input, group, fetched_us)) return .invalidated;
    }

    // The writes and purges of an earlier process are unknown, and so are those that a node misses
    // while it is cut off from its cluster.
    const known_since_us = @max(
        loop.shared.history_begins_us.load(.seq_cst),
        loop.slab.revalidation.began_us.load(.seq_cst),
    );
    if (fetched_us < known_since_us or miss.origin.shield_use != .lookup) return .doubtful;
    const is_outdated = loop.shared.checked_pages.isCopyOutdated(.{
        .site_id = input.owner(),
        .key = key,
        .header_lines = fetch.reading.head.lines,
        .flags = 0,
        .born_s = loop.wall_s -| (age_s + (loop.now_us -| fetch.started_us) / std.time.us_per_s),
        .request_time_s = 0,
    }, loop.now());
    return if (is_outdated) .doubtful else .current;
}

/// Whether a shield may have served a response without sending this request to the origin.
fn isFromCache(response: Headers) bool {
    if (!response.has("age")) return false;
    var is_forwarded = false;
    var members = response.members("cache-status");
    while (members.next()) |member| {
        if (!std.mem.startsWith(u8, member, head_writer.cache_name)) continue;
        is_forwarded = std.mem.find(u8, member, "; fwd-status=") != null and
            std.mem.find(u8, member, "; detail=" ++ peers_request.name_prefix) == null;
        if (!is_forwarded) return true;
    }
    return !is_forwarded;
}
