//! Predicts how the handling of a cache miss would treat a request, without sending it or changing
//! anything. It calls the same decisions as routing.zig and lookup.zig, but takes no lock and uses
//! no connection. engine/dry_run.zig does the same for the earlier phases of a request.

const request_plan = @import("../http/caching/request_plan.zig");
const decoding = @import("drivers/decoding.zig");
const failure = @import("failure.zig");
const image_redirect = @import("drivers/image_redirect.zig");
const lookup = @import("lookup.zig");
const origin_request = @import("origin_request.zig");
const routing = @import("routing.zig");
const slices = @import("slices/slices.zig");
const expiry = @import("learning/expiry.zig");
const browser_prefetch = @import("../proxy/prediction/browser_prefetch.zig");
const Blob = @import("../proxy/request_events.zig").Blob;
const CacheRequest = @import("../rules/origin/request_rules.zig").CacheRequest;
const CacheUse = @import("state/cache_use.zig").CacheUse;
const Context = @import("state/context.zig").Context;
const Headers = @import("../http/headers.zig").Headers;
const Input = @import("state/input.zig").Input;
const Scratch = @import("../http/scratch.zig").Scratch;

pub const Result = struct {
    request: CacheRequest,
    is_image: bool,
    /// Handles of the cache entries that the lookup has found, or null. `object` is the selected
    /// response, which may still be arriving. `marker` is the entry that lists the URL's variants.
    object: ?u64,
    marker: ?u64,
    plan: request_plan.Plan,
    /// The HTTP status with which the node itself would respond, if the predicted action is to
    /// reject the request.
    status: u16 = 504,
    bypasses_cache: bool = false,
    /// The decision about an expired response, which overrules `plan` if that is served.
    expired: ?expiry.Decision = null,
    /// The conditional headers, such as If-None-Match, that a revalidation would send to the
    /// origin.
    validators: Headers = .{},
};

/// Predict whether the request in `event` would be served from the cache, fetched or rejected,
/// without doing any of that. `is_direct_hit` means that the fast path for hits (proxy/hit.zig)
/// would serve it, so that the checks for misses do not apply. The result points only into
/// `scratch`.
pub fn run(
    context: *Context,
    scratch: *Scratch,
    event: *Blob,
    is_direct_hit: bool,
) Scratch.Error!Result {
    var input = Input{
        .context = context,
        .id = 0,
        .arena = .init(scratch.fixed.allocator()),
        .event = event,
        .snapshot = event.snapshot.?,
        .is_background = false,
    };
    try origin_request.prepare(&input, scratch);
    const own = try lookup.findAndDecide(&input, scratch);
    const found, const plan = try decoding.findCopy(&input, scratch, &own[0]) orelse own;
    const slab = input.loop().slab;
    var result = Result{
        .request = try copyRequest(scratch, input.request),
        .is_image = input.is_image,
        .object = if (found.object) |object| slab.handleOf(object) else null,
        .marker = if (found.marker) |marker| slab.handleOf(marker) else null,
        .plan = plan,
    };
    if (is_direct_hit and plan.action.serves()) return result;
    const headers = try input.clientHeaders(scratch);
    if (input.snapshot.request.image_preload == .prefixed) {
        result.plan = .{ .action = .reject, .reason = .prefetch_declined, .may_collapse = false };
        result.status = browser_prefetch.declined.status;
        if (try image_redirect.findSize(&input, scratch) != null) {
            result.plan.reason = .image_preload;
            result.status = image_redirect.status;
        }
    } else if (routing.findLocalResponse(&input, headers)) |response| {
        result.plan = .{ .action = .reject, .reason = response.reason, .may_collapse = false };
        result.status = response.status;
    } else if (lookup.isSpeculative(&input) and
        (!plan.action.serves() or try lookup.findSpeculative(&input, scratch) == null))
    {
        result.plan = .{ .action = .reject, .reason = .prefetch_declined, .may_collapse = false };
        result.status = browser_prefetch.declined.status;
    } else if (lookup.findBypassReason(&input)) |reason| {
        result.plan = .{ .action = .fetch, .reason = reason, .may_collapse = false };
        result.bypasses_cache = true;
    } else if (plan.action == .fetch or plan.action == .revalidate) {
        try planFetch(&input, scratch, &found, &result);
    }
    return result;
}

fn planFetch(
    input: *Input,
    scratch: *Scratch,
    found: *const lookup.Found,
    result: *Result,
) Scratch.Error!void {
    const plan = &result.plan;
    const stale = if (plan.action == .fetch) null else found.object;
    var cache = CacheUse{
        .forward = plan.forward,
        .reason = plan.reason,
        .may_collapse = plan.may_collapse,
    };
    if (stale) |object| {
        var background = cache;
        if (plan.forward == .stale) {
            result.expired =
                try expiry.decideForClient(input, &background, scratch, object, .prediction);
        }
        const validators = try origin_request.listValidators(input, scratch, object, &found.meta);
        result.validators = try copyHeaders(scratch, validators);
        if (try failure.findHungOriginFallback(input, &cache, scratch, object)) |fallback| {
            plan.action, plan.reason = .{ .serve_and_revalidate, fallback.reason };
        }
    }
    try cache.setCollapseKey(input, scratch);
    var slicing = slices.State{};
    try slices.plan(&slicing, input, &cache, scratch, stale, found.meta.vary_names);
    plan.may_collapse = cache.may_collapse;
}

fn copyRequest(scratch: *Scratch, request: CacheRequest) Scratch.Error!CacheRequest {
    const unkeyed = try scratch.alloc([]const u8, request.unkeyed.len);
    for (unkeyed, request.unkeyed) |*own, name| own.* = try scratch.concat(&.{name});
    var copy = request;
    copy.method = try scratch.concat(&.{request.method});
    copy.message.uri = try scratch.concat(&.{request.message.uri});
    copy.message.headers = try copyHeaders(scratch, request.message.headers);
    copy.unkeyed = unkeyed;
    return copy;
}

fn copyHeaders(scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
    return .parse(scratch, try headers.serialize(scratch));
}
