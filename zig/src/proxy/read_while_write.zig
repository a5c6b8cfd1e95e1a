//! Read-while-write: serves a request from an object that another request is still filling.
//!
//! shared/active_fills.zig lists the eligible fills.

const abi_types = @import("../shared/abi_types.zig");
const audience_check = @import("audience_check.zig");
const object_layout = @import("../arena/object_layout.zig");
const page_views = @import("../shared/page_views.zig");
const prefetch_training_flags = @import("prediction/prefetch_training_flags.zig");
const request_logging = @import("request_logging.zig");
const head_writer = @import("head_writer.zig");
const browser_prefetch = @import("prediction/browser_prefetch.zig");
const Site = @import("../rules/site_table.zig").Site;
const SiteFlag = @import("../rules/site_table.zig").Flag;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Exchange = @import("exchange.zig").Exchange;
const Request = @import("../http/request_semantics.zig").Request;
const Object = object_layout.Object;
const Hash = object_layout.Hash;

const head_overhead_bytes_max = 512;

/// Serve the request from an active fill of `key`, and return whether it did. Conditional, range
/// and HEAD requests are rare during a fill and are left to fetch/lookup.zig.
pub fn tryJoin(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    key: []const u8,
    hash: Hash,
    site: *const Site,
    serial: u64,
) bool {
    if (request.method != .get or request.has(.range) or request.has(.if_none_match)) return false;
    if (request.has(.if_modified_since) or request.has(.authorization)) return false;
    if (browser_prefetch.isSpeculative(request)) return false;
    const object = loop.shared.active_fills.find(
        loop.slab,
        &loop.shared.purge_history,
        hash,
        key,
    ) orelse return false;
    const unfit = object_layout.flag_no_direct_hit | object_layout.flag_bodiless |
        object_layout.flag_variants;
    if (object.flags() & unfit != 0 or
        !object.isFor(request.owner) or
        loop.wall_s >= object.expires() or
        !audience_check.includes(loop, request, object))
    {
        loop.slab.unpin(object);
        return false;
    }
    if (loop.is_dry_run) {
        loop.slab.unpin(object);
    } else {
        serve(loop, exchange, request, object, hash, site, serial);
    }
    return true;
}

fn serve(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    object: *Object,
    hash: Hash,
    site: *const Site,
    serial: u64,
) void {
    const length = object.bodyLength();
    const is_delimited = length != abi_types.length_unknown;
    const is_chunked = !is_delimited and exchange.usesChunkedEncoding();
    if (!is_delimited and !is_chunked) exchange.closeAfter();
    const headers = object.headers();
    var writer = head_writer.Writer{
        .buffer = loop.reserve(exchange.link, headers.len + head_overhead_bytes_max),
        .is_for_key = true,
    };
    writer.statusLine(object.status());
    if (is_delimited) writer.contentLength(length);
    if (is_chunked) writer.text("Transfer-Encoding: chunked\r\n");
    writer.text(headers);
    writer.text("Age: ");
    writer.number(loop.wall_s -| object.born());
    writer.text("\r\nCache-Status: NeuroCache; fwd=uri-miss; collapsed\r\n");
    if (site.flags & SiteFlag.x_cache != 0) writer.text("X-Cache: COLLAPSED\r\n");
    writer.endHeadFor(loop, exchange);
    loop.commit(writer.length);
    const handle = loop.slab.handleOf(object);
    var access = abi_types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        .object = handle,
        .outcome = abi_types.Outcome.collapsed,
        .status = object.status(),
        .flags = prefetch_training_flags.flagsOf(exchange, request),
        .serial = serial,
    };
    if (object.traits.kind.is_page) page_views.mark(&access, request);
    request_logging.sampleHit(loop, exchange, request, &access);
    exchange.account = .{ .access = access, .started_us = loop.now_us, .timed_as = .hit };
    exchange.move(.respond);
    exchange.source = .{
        .kind = .object,
        .is_chunked = is_chunked,
        .is_pinned = true,
        .object = object,
        .handle = handle,
        .end = length,
    };
}
