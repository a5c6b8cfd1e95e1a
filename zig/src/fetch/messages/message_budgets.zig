//! Rate limits on the optional messages to Python, so that its work does not follow the request
//! rate. All threads share each limit. A message costs Python 0.2 to 1 ms.
//!
//! docs/concepts/engine-and-control-plane.md says what happens beyond each limit, and
//! neuro/engine/work_budget.py limits the work on access records.

const std = @import("std");
const Limit = @import("../../rules/rate_limit.zig").Limit;

/// Routine notifications and queries beyond these limits are sent in batches.
pub const unbatched = perNode("unbatched", 2, 768);
pub const unbatched_queries = perNode("unbatched queries", 2, 256);

pub const fetches = perNode("fetches", 10, 400);
pub const failures = perNode("failures", 50, 100);
pub const local_responses = perNode("local responses", 5, 400);
pub const peer_responses = perNode("peer responses", 5, 400);
pub const directory = fair("directory", 20, 1024);

/// Queries whether to serve an expired response. Python evaluates only as many as its CPU budget
/// for learning allows, and declines the others. This limit bounds the cost of declining them.
pub const stale_queries = fair("stale queries", 2000, 1024);
pub const stale_results = perNode("stale results", 5, 512);
/// New and unchanged pages of sites with background checks. They decide nothing by themselves, so a
/// weighted sample is enough. The results of the checks have no limit.
pub const page_results = fair("page results", 10, 2048);
/// Changed responses on those sites have their own limit, so that routine results cannot hide them.
pub const changes = perNode("changes", 200, 2048);
/// Results that include the previous body of a page.
pub const comparisons = perNode("comparisons", 200, 512);
/// Results on sites without a staleness budget. Python uses them only to estimate what a budget
/// would gain, so a small sample is enough.
pub const stale_projections = perNode("stale projections", 5, 128);

/// Each admitted request for rules costs Python an access record, and may cost it a query. One site
/// can use half of the node's limit.
pub fn speculationRules(site_id: u64) [3]Limit {
    var limits = comptime perNode("rules", 8000, 2000) ++ perNode("site rules", 4000, 1000) ++
        perClient("rules", 2, 30);
    limits[1].id ^= site_id;
    return limits;
}

/// Each admitted image preload costs Python an access record. It also occupies a request slot for
/// its delay, so this limit keeps them below 1,000 slots.
pub const image_preloads = perNode("image preloads", 400, 400) ++
    perClient("image preloads", 2, 30);

/// Return the limits on `hint` messages. Each site has its own, so that a flood on one site does
/// not hide the hints of another.
pub fn hints(site_id: u64) [2]Limit {
    var limits = comptime perNode("hints", 500, 1000) ++ perNode("site hints", 4, 16);
    limits[1].id ^= site_id;
    return limits;
}

/// Return the limits on `first-view` messages. A few are enough to learn a site's host name. They
/// are separate from `openedPages`, so that anonymous visitors cannot use up the limit of editors.
pub fn firstViews(site_id: u64) [3]Limit {
    var limits = comptime perNode("first views", 50, 200) ++
        perNode("site first views", 5, 50) ++ perClient("site first views", 1, 5);
    for (limits[1..]) |*limit| limit.id ^= site_id;
    return limits;
}

/// Return the limits on `opened` messages. One client can send 1 per second, so it takes 50 clients
/// to use up the limit of a site.
pub fn openedPages(site_id: u64) [3]Limit {
    var limits = comptime perNode("opened pages", 500, 1000) ++
        perNode("site opened pages", 50, 400) ++ perClient("site opened pages", 1, 20);
    for (limits[1..]) |*limit| limit.id ^= site_id;
    return limits;
}

pub fn announcedPaths(site_id: u64) [2]Limit {
    var limits = comptime fair("announced paths", 200, 400);
    for (&limits) |*limit| limit.id ^= site_id;
    return limits;
}

/// Each cookie that an origin sets is reported once in 10 minutes. `id` covers its site and name.
pub fn originCookie(id: u64) [2]Limit {
    const interval_ns = 10 * std.time.ns_per_min;
    const own = Limit{ .id = id, .interval_ns = interval_ns, .burst = 1, .is_per_client = false };
    return [_]Limit{own} ++ comptime perNode("origin cookies", 1, 1024);
}

fn perNode(name: []const u8, per_s: u64, burst: u64) [1]Limit {
    return .{.{
        .id = std.hash.Fnv1a_64.hash(name),
        .interval_ns = std.time.ns_per_s / per_s,
        .burst = burst,
        .is_per_client = false,
    }};
}

fn perClient(name: []const u8, per_s: u64, burst: u64) [1]Limit {
    var limits = perNode(name, per_s, burst);
    limits[0].is_per_client = true;
    return limits;
}

/// Return a limit of which one client can use half.
fn fair(name: []const u8, per_s: u64, burst: u64) [2]Limit {
    return perNode(name, per_s, burst) ++ perClient(name, per_s / 2, burst / 2);
}
