//! Converts an origin's image on its way into the cache (`[site.images]`).
//!
//! The site's rules and the caching rules evaluate the original response. Only if they store it is
//! the body converted, so the result has the TTL, tags and shareability of the original. Decoders
//! are not trusted, so the conversion runs in a sandboxed process that Python manages
//! (neuro/images). If it fails or takes too long, the original is served.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const cache_control = @import("../../http/caching/cache_control.zig");
const vary = @import("../../http/caching/vary.zig");
const content_coding = @import("../../rules/origin/content_coding.zig");
const image_variant = @import("../../rules/image_variant.zig");
const binary_reader = @import("../../shared/binary_reader.zig");
const control_plane = @import("../control_plane.zig");
const failure = @import("../failure.zig");
const origin_response = @import("../origin_response.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../miss.zig").Error;
const Headers = http_headers.Headers;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;

const image_bytes_max = 32 << 20;
/// Limit on the node's originals that are being received, are queued or are being converted.
const queue_bytes_max = 128 << 20;
/// Python has this much time in addition to its own deadlines for the queue and the conversion.
const reply_margin_ms = 2000;

const result_header = "NeuroCache-Image";
const original_variant = "image/*;width=0";
const body_headers = http_headers.staticNames(&.{
    "content-type",
    "content-length",
    "content-digest",
    "content-md5",
    "digest",
    "repr-digest",
    "neurocache-image",
});
const validators = http_headers.staticNames(&.{ "etag", "last-modified" });

/// Mirrors `Result` in neuro/images/converter.py.
const Result = union(enum) {
    converted: struct { media_type: []const u8, body: []const u8 },
    @"not-smaller",
    rejected,
    busy,
    failed,

    /// Return how long the original is cached if a later conversion may succeed.
    fn retryAfterS(self: Result) ?i64 {
        return switch (self) {
            .busy => 10,
            .failed => 300,
            else => null,
        };
    }
};

pub const Image = struct {
    /// Whether the request is for an image that the site optimizes.
    is_requested: bool = false,
    /// This miss's part of `Shared.image_bytes`.
    charged_bytes: u64 = 0,
    result: ?Result = null,
};

/// Replace Accept in `miss.request` by the normal form that selects the variant.
pub fn prepareRequest(miss: *Miss, scratch: *Scratch) Scratch.Error!void {
    const snapshot = miss.snapshot;
    if (snapshot.decision.bypasses_cache) return;
    var buffer: image_variant.Buffer = undefined;
    const accept = snapshot.site.key.images.normalAccept(&snapshot.request, &buffer) orelse return;
    miss.image.is_requested = true;
    const request = &miss.request;
    request.message.headers = try request.message.headers.replace(scratch, .{
        .name = "Accept",
        .value = try scratch.concat(&.{accept}),
    });
    // As an unkeyed header, Accept keeps requests for different variants from being collapsed.
    const unkeyed = try http_headers.NameSet.init(scratch, &.{ request.unkeyed, &.{"accept"} });
    request.unkeyed = unkeyed.names;
}

/// Return the headers with which the origin sends the original.
pub fn requestHeaders(
    miss: *const Miss,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!Headers {
    if (miss.image.is_requested) {
        return headers.replace(scratch, .{ .name = "Accept", .value = "*/*" });
    }
    return headers;
}

/// Make a response vary by Accept. A 304 describes the original, so adapt it to a converted
/// `stored` response.
pub fn adaptResponse(
    miss: *const Miss,
    scratch: *Scratch,
    response: *Transformed,
    stored: ?Headers,
) Scratch.Error!void {
    if (!miss.image.is_requested) return;
    const stored_result = (stored orelse Headers{}).first("neurocache-image") orelse "";
    const is_converted = std.mem.eql(u8, stored_result, @tagName(Result.converted));
    for ([_]*Headers{ &response.headers, &response.evaluated }) |headers| {
        if (is_converted and miss.fetch.?.reading.head.status == 304) {
            headers.* = try withoutBodyHeaders(scratch, headers.*);
        }
        headers.* = try vary.add(scratch, headers.*, &.{"Accept"});
    }
}

/// Turn a response that is about to be stored into the requested variant. Returns false if that
/// takes time. `origin_response.storeOrPass` then runs again.
pub fn convert(miss: *Miss, scratch: *Scratch, response: *Transformed, entry: *Entry) Error!bool {
    if (!miss.image.is_requested) return true;
    if (miss.image.result == null) {
        if (!try needsConversion(miss, scratch, response, entry)) return true;
        miss.image.result = try receive(miss, scratch) orelse return false;
        release(miss);
        control_plane.notify(miss, "image-skipped", @tagName(miss.image.result.?));
    }
    const result = miss.image.result.?;
    for ([_]*Headers{ &response.headers, &entry.headers }) |headers| {
        headers.* = try describe(scratch, headers.*, result);
    }
    if (result == .converted) response.body = .{ .replaced = result.converted.body };
    if (result.retryAfterS()) |after_s| {
        const age_s = @as(i64, @intCast(miss.loop().wall_s)) - entry.freshness.born_s;
        entry.freshness.lifetime_s = @min(
            entry.freshness.lifetime_s,
            std.math.lossyCast(u32, age_s + after_s),
        );
    }
    return true;
}

/// Stop counting the original toward the node's limit. Idempotent.
pub fn release(miss: *Miss) void {
    if (miss.image.charged_bytes > 0) {
        _ = miss.loop().shared.image_bytes.fetchSub(miss.image.charged_bytes, .monotonic);
    }
    miss.image.charged_bytes = 0;
}

/// Forget the response, because the request is sent again.
pub fn reset(miss: *Miss) void {
    release(miss);
    miss.image.result = null;
}

fn variantOf(miss: *const Miss) []const u8 {
    return miss.request.message.headers.first("accept") orelse original_variant;
}

/// Whether the request selects a converted variant that could be reused.
fn needsConversion(
    miss: *const Miss,
    scratch: *Scratch,
    response: *const Transformed,
    entry: *const Entry,
) Scratch.Error!bool {
    const fetch = miss.fetch.?;
    if (fetch.reading.head.status != 200 or
        fetch.flags.is_head_method or
        std.mem.eql(u8, variantOf(miss), original_variant))
    {
        return false;
    }
    if (response.body != .unchanged or entry.headers.has("content-encoding")) return false;
    if (entry.freshness.expiresS() <= miss.loop().wall_s and !entry.headers.hasAny(validators)) {
        return false;
    }
    return !(try cache_control.ofResponse(scratch, entry.headers, &.{})).has(.no_transform);
}

/// Buffer the original, and submit it once it is complete. Returns the result if it cannot be
/// converted.
fn receive(miss: *Miss, scratch: *Scratch) Error!?Result {
    const fetch = miss.fetch.?;
    const head = &fetch.reading.head;
    const body = fetch.reading.body.items;
    if ((head.content_length orelse body.len) > image_bytes_max) return .rejected;
    if (miss.body.verifier == null) try miss.body.verifyDigest(miss, scratch);
    if (miss.body.verifier) |verifier| verifier.update(body[miss.image.charged_bytes..]);
    release(miss);
    miss.image.charged_bytes = body.len;
    const queued_bytes = miss.loop().shared.image_bytes.fetchAdd(body.len, .monotonic);
    if (queued_bytes + body.len > queue_bytes_max) {
        return .busy;
    }
    miss.stage = .buffering;
    if (miss.has_lock) miss.collapsing.lock.?.stopPromotions();
    switch (fetch.phase) {
        .failed => try failure.respond(miss, scratch, fetch.cause()),
        .done => {
            if (fetch.reading.has_extra_bytes) return .rejected;
            if (miss.body.verifier) |verifier| {
                if (!verifier.matches()) return .rejected;
            }
            if (!try submit(miss, scratch, body)) return .busy;
        },
        else => if (fetch.window <= image_bytes_max) {
            fetch.window = image_bytes_max + 1;
            fetch.wake();
        },
    }
    return null;
}

fn submit(miss: *Miss, scratch: *Scratch, original: []const u8) Error!bool {
    const timeout_ms = miss.snapshot.settings.image_timeout_ms;
    const options = try scratch.print("{s} {d} ", .{ variantOf(miss), timeout_ms });
    const query_id = miss.context.nextId();
    if (!control_plane.isResponsive(miss) or
        !control_plane.send(miss, "image", query_id, &.{ options, original }))
    {
        return false;
    }
    // Python releases these bytes, because its copy can outlive the miss.
    miss.image.charged_bytes = 0;
    miss.releaseOriginSlot();
    try control_plane.awaitReply(miss, query_id, timeout_ms *| 2 +| reply_margin_ms, onReply);
    return true;
}

fn onReply(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    const memory = miss.arena.allocator();
    var reader = binary_reader.Reader{ .bytes = try memory.dupe(u8, reply orelse "") };
    miss.image.result = reader.value(Result, memory) catch .busy;
    try origin_response.storeOrPass(miss, scratch);
}

/// Return the headers of the result, given those of the original.
fn describe(scratch: *Scratch, original: Headers, result: Result) Scratch.Error!Headers {
    var headers = original;
    if (result == .converted) {
        headers = try (try withoutBodyHeaders(scratch, headers)).extend(
            scratch,
            &.{.{ .name = "Content-Type", .value = result.converted.media_type }},
        );
    } else if (result.retryAfterS() != null) {
        // With a validator, a 304 would keep the original cached indefinitely.
        headers = try headers.without(scratch, .{
            validators,
            http_headers.staticNames(&.{ "expires", "cdn-cache-control" }),
        });
        headers = try headers.replace(scratch, .{ .name = "Cache-Control", .value = "no-cache" });
    }
    return headers.replace(scratch, .{ .name = result_header, .value = @tagName(result) });
}

/// Remove what holds only for the original bytes (RFC 9110 section 8.8.1).
fn withoutBodyHeaders(scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
    const rest = try headers.without(scratch, .{body_headers});
    const weak_tag = try content_coding.weakEntityTag(scratch, rest) orelse {
        return rest.without(scratch, .{http_headers.staticNames(&.{"etag"})});
    };
    return rest.replace(scratch, weak_tag);
}
