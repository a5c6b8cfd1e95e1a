//! Automatic dictionary compression (RFC 9842): a cached page, script or style is sent as a delta
//! against an earlier response that the client holds.
//!
//! The cache selects a response as if there were no dictionaries. Only its delivery changes:
//!
//! 1. `negotiate` runs after the site rules, and finds the dictionary that the request names.
//! 2. `plan` decides whether the selected response becomes a dictionary, a delta, or both.
//! 3. proxy/hit.zig sends a delta that exists. fetch/storing/delta_response.zig also waits for one.
//!
//! See docs/development/internals/dictionary-compression.md.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const access = @import("access.zig");
const candidate = @import("candidate.zig");
const header_syntax = @import("header_syntax.zig");
const hit = @import("../proxy/hit.zig");
const jobs = @import("jobs.zig");
const site_table = @import("../rules/site_table.zig");
const Delivery = @import("delivery.zig").Delivery;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const Object = @import("../arena/object_layout.zig").Object;
const Request = @import("../http/request_semantics.zig").Request;
const Site = site_table.Site;

/// What a request allows.
pub const State = struct {
    is_enabled: bool = false,
    /// The client's dictionary, if the node has it and the client may read it.
    offer: ?jobs.Offer = null,
    /// Whether the request is a hit that is dispatched only to wait for its delta.
    awaits_delta: bool = false,
    /// Whether the node adds Use-As-Dictionary to the response.
    is_announced: bool = false,
};

/// Set `exchange.dictionary` for the request that `loop.evaluation` has just evaluated.
pub inline fn negotiate(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    site: *const Site,
    key: []const u8,
) void {
    exchange.dictionary = .{};
    if (site.flags & site_table.Flag.dictionary_compression == 0 or !isSuitable(request)) return;
    if (exchange.peer.is_node or loop.is_dry_run) return;
    const decision = &loop.evaluation.decision;
    if (decision.response != null or access.isRestricted(decision)) return;
    if (loop.dictionary_workspace == null) {
        loop.dictionary_workspace = sys.allocator.create(candidate.Workspace) catch return;
        @memset(&loop.dictionary_workspace.?.candidates, .{});
    }
    exchange.dictionary.is_enabled = true;
    if (request.has(.available_dictionary)) {
        exchange.dictionary.offer = findOffer(loop, exchange, request, site, key);
    }
}

fn isSuitable(request: *const Request) bool {
    if (request.method != .get or request.is_object_api or request.has(.range)) return false;
    if (!request.has(.accept_encoding) or request.has(.authorization)) return false;
    // A CDN in front would store headers that are meant for one browser.
    if (request.has(.cdn_loop) or request.hasDestination("image")) return false;
    var directives = request.values(.cache_control);
    while (directives.next()) |line| {
        if (std.ascii.findIgnoreCase(line, "no-transform") != null) return false;
    }
    // Browsers that support dcz offer zstd, and both only in secure contexts. It usually comes
    // last, which saves the search.
    const codings = request.value(.accept_encoding);
    return request.has(.available_dictionary) or std.mem.endsWith(u8, codings, "zstd") or
        std.mem.indexOf(u8, codings, "zstd") != null;
}

inline fn findOffer(
    loop: *LoopContext,
    exchange: *const Exchange,
    request: *const Request,
    site: *const Site,
    key: []const u8,
) ?jobs.Offer {
    if (request.isRepeated(.available_dictionary)) return null;
    if (!header_syntax.acceptsDcz(request.value(.accept_encoding))) return null;
    const digest = header_syntax.parseDigest(request.value(.available_dictionary));
    var offer = jobs.Offer.init(loop.slab, key, request.owner, digest orelse return null);
    const item = loop.shared.dictionaries.acquire(offer.key) orelse {
        restore(loop, exchange, request, site);
        return null;
    };
    defer item.release();
    offer.decoded_bytes = item.content.decoded_bytes;
    const path = &loop.dictionary_workspace.?.path;
    return if (access.isRestrictedAt(&loop.evaluation, item.content.target, path)) null else offer;
}

/// Make the cached response that Dictionary-ID names a dictionary for later requests. After a
/// restart, no client requests the previous version of a bundle, but the cache may still have it.
fn restore(
    loop: *LoopContext,
    exchange: *const Exchange,
    request: *const Request,
    site: *const Site,
) void {
    const workspace = loop.dictionary_workspace.?;
    const id = request.valueNamed("dictionary-id") orelse return;
    var earlier = request.*;
    earlier.target = header_syntax.parseId(id) orelse return;
    if (access.isRestrictedAt(&loop.evaluation, earlier.target, &workspace.path)) return;
    const key = site.writeKey(&earlier, &workspace.buffer) orelse return;
    const primary = loop.slab.find(loop.slab.hashKey(key), key) orelse return;
    const object = hit.select(loop, &earlier, site, primary, key) orelse return;
    const described = workspace.find(object) orelse return;
    if (described.class != .asset) return;
    jobs.retain(loop, object, described, exchange.client.address.network(), null);
}

/// Decide how to send a cached response with `status`, and keep its body if it becomes a
/// dictionary. Returns null if nothing changes. The caller must call `deinit` on the result.
pub fn plan(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    object: *Object,
    status: u16,
    known_body: ?jobs.Body,
) ?Delivery {
    std.debug.assert(exchange.dictionary.is_enabled);
    if (status != 200 and !(status == 304 and request.has(.available_dictionary))) return null;
    const workspace = loop.dictionary_workspace.?;
    const described = workspace.find(object) orelse return null;
    var result = Delivery{ .candidate = described, .may_confirm_delta = status == 304 };
    if (status == 304) return result;

    // Browsers offer their newest dictionary. Keeping the first page of a visit means fewer pairs.
    result.is_dictionary = described.class == .asset or
        (exchange.dictionary.offer == null and !request.has(.purpose));
    const age_s = loop.wall_s -| object.born();
    if (result.is_dictionary and described.class == .page and
        age_s >= described.browser_lifetime_s)
    {
        result.is_dictionary = allowsSingleUse(request, object);
        if (result.is_dictionary) result.expired_age_s = age_s;
    }
    exchange.dictionary.is_announced = result.is_dictionary;
    const network = exchange.client.address.network();
    if (result.is_dictionary) jobs.retain(loop, object, described, network, known_body);

    const offer = exchange.dictionary.offer orelse return result;
    const headers = object.headers();
    if (!access.isReadableByInitiator(request, headers, exchange.decision, &workspace.buffer)) {
        return result;
    }
    const is_complete = object.state() == .live;
    result.body = if (is_complete) findDelta(loop, offer, object) else .missing_delta;
    if (!is_complete or result.body != .missing_delta) return result;
    if (!jobs.admits(loop, object, network)) {
        abi_types.bump(&loop.stats.deltas_declined, 1);
        result.body = .stored;
    } else if (!mayWait(loop, exchange, request, described)) {
        _ = jobs.Task.start(loop, object, described, network, offer);
        result.body = .stored;
    }
    return result;
}

/// Whether an expired page may get `Vary: *` and lose its validators, to become a dictionary.
fn allowsSingleUse(request: *const Request, object: *const Object) bool {
    // Neither a service worker nor a proxy could store the response.
    if (!request.hasDestination("document") or request.has(.navigation_preload)) return false;
    if (request.hasNamed("via")) return false;
    if (request.has(.available_dictionary)) return true;
    // A browser that follows a link of the site without a dictionary probably supports none.
    const has_validator = object.etag().len > 0 or object.lastModified() != 0;
    return !has_validator or
        !std.mem.eql(u8, request.valueNamed("sec-fetch-site") orelse "", "same-origin");
}

/// Whether a response may wait for its delta. A hit must not be shed or depend on Python for that.
fn mayWait(
    loop: *LoopContext,
    exchange: *const Exchange,
    request: *const Request,
    described: *const candidate.Candidate,
) bool {
    if (described.class == .page and !loop.shared.delta_budget.isQueueShort()) return false;
    if (exchange.state == .dispatched) return true;
    const host = loop.sites.findHost(request.authority.slice());
    return host.fetch_settings.load(.acquire) != null and !loop.shared.waiting.isScarce();
}

/// Look up the delta of a complete object. Returns `stored` if it is known not to save enough.
pub fn findDelta(loop: *LoopContext, offer: jobs.Offer, object: *const Object) Delivery.Body {
    const key = offer.deltaKey(loop.slab, object);
    const item = loop.shared.dictionaries.acquire(key) orelse return .missing_delta;
    if (item.content.bytes.len > 0) return .{ .delta = item };
    item.release();
    return .stored;
}
