//! Serves a cached page to a client that accepts no compression, such as plain `curl`, by
//! decompressing the copy for browsers.
//!
//! The background checks, which keep a site's pages cached, store only the variant for browsers,
//! and that is usually compressed. The first such client gets that copy decoded. A background
//! request then stores the uncompressed variant, so that later requests are ordinary hits. That
//! request may fail, so a copy is decoded at most once a second. Another request within that second
//! is an ordinary miss.
//!
//! The checks do not refresh the uncompressed variant, so it becomes outdated at each sweep, as
//! after a restart or an editor's save. It is then treated as if it were missing.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const background = @import("../background.zig");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const cache_control = @import("../../http/caching/cache_control.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const client_response = @import("../client_response.zig");
const content_coding = @import("../../rules/origin/content_coding.zig");
const decoder = @import("../../compression/decoder.zig");
const http_headers = @import("../../http/headers.zig");
const lookup = @import("../lookup.zig");
const passthrough = @import("../passthrough.zig");
const report = @import("../report.zig");
const expiry = @import("../learning/expiry.zig");
const Coding = @import("../../compression/encoder.zig").Coding;
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// The largest page that is decompressed for a client that accepts no compression. Decoding this
/// much takes about 2 ms. A larger page is fetched from the origin.
const body_bytes_max = 1 << 20;
/// A cached object is decompressed at most once a second, and revalidated at most once a second.
/// Both limits use one table, keyed by the object's hash. This value is mixed into the hash for
/// decompression, so that the two limits do not block each other.
const lease_salt: u64 = 0x9e3779b97f4a7c15;
/// The request headers that the background request for a page's uncompressed variant keeps. If the
/// page varies by any other header that the client has sent, that request would store a different
/// variant than the client needs.
const kept_names = [_][]const u8{ "accept", "accept-language", "user-agent" };

/// For a client that accepts no compression, return the cached variant for browsers, so that it can
/// be decompressed. `own` is the result of the client's own lookup. Returns null if that has found
/// a variant that is not outdated, or if the copy for browsers is missing, not current, or
/// unsuitable.
pub fn findCopy(
    input: *const Input,
    scratch: *Scratch,
    own: *const lookup.Found,
) Scratch.Error!?lookup.Decided {
    if (own.marker == null or !isEligible(input)) return null;
    if (own.object) |object| {
        if (own.isFilling() or !input.loop().isOutdated(object)) return null;
    }
    var request = input.request.message;
    request.headers = try request.headers.extend(
        scratch,
        &.{.{ .name = "Accept-Encoding", .value = "br,gzip,zstd" }},
    );
    const found, const plan = try lookup.findAndDecideFor(input, scratch, request);
    const object = found.object orelse return null;
    if (found.isFilling() or found.meta.slice_bytes > 0) return null;
    if (object.status() != 200 or object.filled() > body_bytes_max) return null;
    if (!body_disk_reads.isInMemory(input.loop().slab, object)) return null;
    for (found.meta.vary_names) |name| {
        const is_kept = http_headers.indexOf(&kept_names, name) != null;
        if (!is_kept and input.request.message.headers.has(name)) return null;
    }
    const headers = try Headers.parse(scratch, object.headers());
    if (try headers.combined(scratch, "content-encoding")) |name| {
        if (std.meta.stringToEnum(Coding, name) == null) return null;
    }
    if ((try cache_control.ofResponse(scratch, headers, &.{})).has(.no_transform)) return null;
    const is_current = plan.action == .serve_fresh or
        (plan.forward == .stale and try isChecked(input, scratch, object, .prediction));
    return if (is_current) .{ found, plan } else null;
}

/// Whether background checks keep an expired page current. This client's request would revalidate
/// another variant, so no other expired page is served.
fn isChecked(input: *const Input, scratch: *Scratch, page: *Object, use: expiry.Use) !bool {
    if (!try expiry.isEligible(input, scratch)) return false;
    const decision = try expiry.decide(.of(input), scratch, page, input.loop().wall_s, use);
    return decision.action == .checked;
}

fn isEligible(input: *const Input) bool {
    if (!input.snapshot.settings.has_checks or input.is_background or input.isForPeer()) {
        return false;
    }
    const request = input.request.message;
    return !request.isPersonal() and
        !request.headers.has("accept-encoding") and
        !request.headers.has("range") and
        !content_coding.forbidsTransform(request.headers) and
        input.loop().shared.checked_pages.has(input.owner(), input.primaryKey());
}

/// Serve a client that accepts no compression by decompressing the cached variant for browsers, and
/// finish the miss. Returns false if the request needs a fetch after all: there is no suitable
/// copy, it was already decompressed within the last second, or it is corrupt or too large.
pub fn tryServe(miss: *Miss, scratch: *Scratch, own: *const lookup.Found) Error!bool {
    const loop = miss.loop();
    if (!miss.hasClient() or loop.shared.buffer_budget.isUnderPressure()) return false;
    const found, const plan = try findCopy(&miss.input, scratch, own) orelse return false;
    const object = found.object.?;
    if (!loop.shared.leases.tryTake(object.hash ^ lease_salt, loop.now_ms)) return false;
    const is_fresh = plan.action == .serve_fresh;
    if (!is_fresh and !try isChecked(&miss.input, scratch, object, .unrevalidated_response)) {
        return false;
    }
    // Count a use of the Vary marker too. If it were evicted, no variant could be found.
    if (found.marker) |marker| loop.slab.touch(marker, .unknown);
    const reason: Reason = if (is_fresh) .fresh else .stale_checked;
    const allocator = loop.memory.allocator();
    const stored = body_disk_reads.copyBody(loop.slab, object, allocator) orelse return false;
    defer allocator.free(stored);
    const headers = try cache_entry.readHeaders(scratch, object);
    const name = try headers.combined(scratch, "content-encoding") orelse {
        try send(miss, scratch, object, reason, headers, stored);
        return true;
    };
    const coding = std.meta.stringToEnum(Coding, name) orelse return false;
    // Unlike `alloc`, this does not touch the pages that the decoder leaves unused.
    const start = allocator.rawAlloc(body_bytes_max, .@"1", 0) orelse return false;
    const buffer: []u8 = start[0..body_bytes_max];
    defer allocator.rawFree(buffer, .@"1", 0);
    const body = decoder.decode(coding, stored, buffer) orelse return false;
    const decoded_headers = try content_coding.decodedHeaders(scratch, headers);
    try send(miss, scratch, object, reason, decoded_headers, body);
    return true;
}

fn send(
    miss: *Miss,
    scratch: *Scratch,
    object: *Object,
    reason: Reason,
    headers: Headers,
    body: []const u8,
) Error!void {
    const loop = miss.loop();
    const command = try client_response.conditionalHead(
        miss,
        scratch,
        if (reason == .fresh) .HIT else .STALE,
        .{ .status = 200, .headers = headers, .born_s = object.born(), .length = body.len },
        try client_response.describeHit(miss, scratch, object, reason),
    );
    abi_types.bump(&loop.stats.hits_native, 1);
    loop.slab.touch(object, miss.input.clientTag());
    report.recordLocalResponse(miss, command, reason);
    _ = background.start(miss, .fill);
    const has_body = command.response.status == 200 and
        miss.input.snapshot.request.method != .head and
        body.len > 0;
    if (has_body) command.response.flags |= abi_types.ResponseFlag.more;
    miss.execute(command);
    if (has_body) passthrough.write(miss, body, true);
    miss.finish();
}
