//! Requests that join a fill: the response of another request, while its bytes arrive.
//!
//! Owns: which requests do, and the head of such an answer. Never: which fills may be joined (shared/active_fills.zig).

const types = @import("../shared/abi_types.zig");
const audience = @import("shareability.zig");
const object_of = @import("../arena/object.zig");
const visit = @import("access_flags.zig");
const text_of = @import("head_writer.zig");
const Site = @import("../rules/sites.zig").Site;
const SiteFlag = @import("../rules/sites.zig").Flag;
const Turn = @import("loop_context.zig").Turn;
const Exchange = @import("exchange.zig").Exchange;
const Request = @import("../http/request.zig").Request;
const Object = object_of.Object;
const Hash = object_of.Hash;

const head_overhead_bytes_max = 512;

/// Answers from a fill of this key, where there is one; false: nothing was done. Conditions, ranges and HEAD
/// are left to Python: they are rare while a response is on its way.
pub fn tryJoin(turn: *Turn, exchange: *Exchange, request: *const Request, key: []const u8, hash: Hash, site: *const Site, serial: u64) bool {
    if (request.method != .get or request.has(.range) or request.has(.if_none_match)) return false;
    if (request.has(.if_modified_since) or request.has(.authorization)) return false;
    const object = turn.shared.joins.find(turn.slab, hash, key) orelse return false;
    const unfit = object_of.flag_needs_python | object_of.flag_bodiless | object_of.flag_variants;
    if (object.flags() & unfit != 0 or turn.wall_s >= object.expires() or !audience.includes(request, object)) {
        turn.slab.unpin(object);
        return false;
    }
    answer(turn, exchange, request, object, hash, site, serial);
    return true;
}

fn answer(turn: *Turn, exchange: *Exchange, request: *const Request, object: *Object, hash: Hash, site: *const Site, serial: u64) void {
    const length = object.bodyLength();
    const is_delimited = length != types.length_unknown;
    const is_chunked = !is_delimited and exchange.speaksChunks();
    if (!is_delimited and !is_chunked) exchange.closeAfter();
    const fields = object.fields();
    var writer = text_of.Writer{ .buffer = turn.reserve(exchange.link, fields.len + head_overhead_bytes_max) };
    writer.statusLine(object.status());
    if (is_delimited) writer.contentLength(length);
    if (is_chunked) writer.text("Transfer-Encoding: chunked\r\n");
    writer.text(fields);
    writer.text("Age: ");
    writer.number(turn.wall_s -| object.born());
    writer.text("\r\nCache-Status: NeuroCache; fwd=uri-miss; collapsed\r\n");
    if (site.flags & SiteFlag.x_cache != 0) writer.text("X-Cache: COLLAPSED\r\n");
    writer.endHeadFor(turn, exchange);
    turn.commit(writer.length);
    const handle = turn.slab.handleOf(object);
    const access = types.Access{
        .hash = .{ hash.lo, hash.hi },
        .client_hash = exchange.client.hash,
        .object = handle,
        .outcome = types.Outcome.collapsed,
        .status = object.status(),
        .flags = visit.flagsOf(exchange, request),
        .serial = serial,
    };
    exchange.account = .{ .access = access, .started_us = turn.now_us, .timed_as = .hit };
    exchange.move(.answer);
    exchange.source = .{
        .kind = .object,
        .is_chunked = is_chunked,
        .is_pinned = true,
        .object = object,
        .handle = handle,
        .end = length,
    };
}
