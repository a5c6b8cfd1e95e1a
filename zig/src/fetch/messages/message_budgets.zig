//! Rate limits on the optional messages to Python, so that its work does not grow with the request
//! rate. All threads share each limit. A message costs Python 0.2 to 1 ms.
//!
//! docs/concepts/engine-and-python.md says what happens beyond each limit, and
//! neuro/engine/work_budget.py limits the work on access records.

const std = @import("std");
const IncompleteCause = @import("topics.zig").IncompleteCause;
const Limit = @import("../../rules/rate_limit.zig").Limit;

/// The rates up to which the engine sends Python each non-urgent notification or query at once.
/// Beyond them, it collects these messages into batches, which cost Python less.
pub const unbatched = perNode("unbatched", 2, 768);
pub const unbatched_queries = perNode("unbatched queries", 2, 256);

pub const fetches = perNode("fetches", 10, 400);
pub const failures = perNode("failures", 50, 100);
pub const local_responses = perNode("local responses", 5, 400);
pub const peer_responses = perNode("peer responses", 5, 400);
pub const directory = fair("directory", 20, 1024);

/// The rate limit on other reports of new and unchanged responses, which train the learned policy.
pub const stale_results = perNode("stale results", 5, 512);
/// The rate limit on reports to Python that a fetched page was new or unchanged. It applies to
/// sites with background checks, which poll the origin for changed pages. Such a report decides
/// nothing by itself, so a weighted sample is enough. The results of the checks themselves have no
/// limit.
pub const page_results = fair("page results", 10, 2048);
/// The rate limit on reports to Python that a fetch has found a changed response, on sites that
/// serve expired responses. It is a separate limit, so that the many reports of
/// unchanged pages cannot hide a change.
pub const changes = perNode("changes", 200, 2048);
/// The rate limit on reports that carry the previous body of a changed page. Python compares it
/// with the new body to see whether the change matters.
pub const comparisons = perNode("comparisons", 200, 512);
/// The rate limit on reports about fetches for sites that serve no expired responses. Python only
/// learns from these reports, so a small sample is enough.
pub const stale_projections = perNode("stale projections", 5, 128);

/// Return the rate limits on browsers' requests for speculation rules, which list the pages to
/// prefetch. For each admitted request, Python must process an access record, and may have to
/// compute the rules. One site can use half of the node's limit.
pub fn speculationRules(site_id: u64) [3]Limit {
    var limits = comptime perNode("rules", 8000, 2000) ++ perNode("site rules", 4000, 1000) ++
        perClient("rules", 2, 30);
    limits[1].id ^= site_id;
    return limits;
}

/// The rate limits on browsers' requests to preload an image of the likely next page. Python must
/// process an access record for each admitted request. The node also holds each one open for about
/// 1.5 s before it responds, and this limit keeps fewer than 1,000 of them open.
pub const image_preloads = perNode("image preloads", 400, 400) ++
    perClient("image preloads", 2, 30);

/// The rate limits on `hover` messages, which can each start a prefetch from the origin.
pub const hovers = perNode("hovers", 100, 200) ++ perClient("hovers", 1, 10);

/// Return the rate limits on `hint` messages, which notify Python that a logged-in user may have
/// edited a site. Each site has its own limit, so that a flood on one site does not hide the edits
/// of another.
pub fn hints(site_id: u64) [2]Limit {
    var limits = comptime perNode("hints", 500, 1000) ++ perNode("site hints", 4, 16);
    limits[1].id ^= site_id;
    return limits;
}

/// Return the rate limits on `first-view` messages, which notify Python that an anonymous visitor
/// has viewed a page that is not cached yet. A few are enough to learn a site's host name. The
/// limits are separate from those for logged-in users (`openedPages`), so that anonymous visitors
/// cannot use up the limit of editors.
pub fn firstViews(site_id: u64) [3]Limit {
    var limits = comptime perNode("first views", 50, 200) ++
        perNode("site first views", 5, 50) ++ perClient("site first views", 1, 5);
    for (limits[1..]) |*limit| limit.id ^= site_id;
    return limits;
}

/// Return the rate limits on `opened` messages, which notify Python that a logged-in user has
/// opened a page, and may have edited it. One client can cause 1 per second, so it takes 50 clients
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

/// Return the rate limit on `invalidation_incomplete` messages. Python takes each one for all of
/// the site's writes in the following second, so none is lost.
pub fn incompleteInvalidations(site_id: u64, cause: IncompleteCause) [1]Limit {
    var limits = comptime perNode("incomplete invalidations", 1, 1);
    limits[0].id ^= site_id << 8 | @backingInt(cause);
    return limits;
}

/// Return the rate limits on reporting to Python the name of a cookie that an origin sets. Each
/// cookie is reported at most once in 10 minutes. `id` is a hash of the site and the cookie's name.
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

/// Return a node-wide rate limit together with a per-client limit of half its size, so that one
/// client cannot use up the node's limit.
fn fair(name: []const u8, per_s: u64, burst: u64) [2]Limit {
    return perNode(name, per_s, burst) ++ perClient(name, per_s / 2, burst / 2);
}
