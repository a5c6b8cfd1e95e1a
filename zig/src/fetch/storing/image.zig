//! Converts an origin's image on its way into the cache or to a client (`[site.images]`).
//!
//! The site's rules and the caching rules evaluate the original response, so the result has its
//! TTL, tags and shareability. A response that is not stored is converted only for `?width=`.
//! Decoders are not trusted, so the conversion runs in a sandboxed process that Python manages
//! (neuro/features/images). If it fails or is slow, the original is served with a short TTL. Python
//! then completes the conversion, and keeps the result for the next miss.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const cache_control = @import("../../http/caching/cache_control.zig");
const char_scan = @import("../../http/char_scan.zig");
const content_type = @import("../../http/caching/content_type.zig");
const vary = @import("../../http/caching/vary.zig");
const content_coding = @import("../../rules/origin/content_coding.zig");
const image_variant = @import("../../rules/image_variant.zig");
const body_filter = @import("../forwarding/body_filter.zig");
const python = @import("../messages/python.zig");
const topics = @import("../messages/topics.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;
const Verifier = @import("../../http/caching/digest.zig").Verifier;

const image_bytes_max = 32 << 20;
/// When an image is converted, the engine waits for Python's reply for the site's `wait` setting
/// plus this margin. Python applies `wait` itself, so the margin lets its reply arrive first.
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

const Result = topics.ImageResult;

/// Return for how many seconds the unconverted image is cached, if a later attempt to convert it
/// may succeed. Returns null if the result is final, so that the normal TTL applies.
fn findRetryDelayS(result: Result) ?i64 {
    return switch (result) {
        .pending => 2,
        .busy => 10,
        .failed => 300,
        else => null,
    };
}

/// What the caller must do next after a call of `Image.convert`, which converts an origin's image.
pub const Step = union(enum) {
    /// The image is converted or needs no conversion, so the caller can store or forward the
    /// response.
    done,
    /// The original image is incomplete. The caller must call `convert` again when more has
    /// arrived.
    receiving,
    /// The download of the original image has failed, so the caller must respond with an error.
    broken,
    /// The image has been sent to Python for conversion. The caller must wait for the reply to this
    /// query, pass it to `takeReply`, and call `convert` again.
    submitted: struct { id: u64, timeout_ms: u64 },
};

/// The state of resizing or re-encoding the image in one origin response.
pub const Image = struct {
    /// How many bytes of the original image have been received so far. They have been added to its
    /// digest, and count toward the node's limit on images that wait for conversion.
    charged_bytes: u64 = 0,
    verifier: ?*Verifier = null,
    result: ?Result = null,

    /// Convert the image in an origin's response to the format and width that the request selects,
    /// and update the headers. This may take several calls, as the result indicates. `stored`
    /// describes how the response will be cached, or is null if it will not be.
    pub fn convert(
        self: *Image,
        input: *Input,
        fetch: *Fetch,
        scratch: *Scratch,
        response: *Transformed,
        stored: ?*Entry,
    ) Error!Step {
        if (!input.is_image) return .done;
        if (self.result == null and try needsConversion(input, fetch, scratch, response, stored)) {
            const step = try self.receive(input, fetch, scratch);
            if (step != .done) return step;
        }
        const result = self.result orelse return .done;
        // Restoring the cookies later would also restore the caching headers of the original.
        if (stored == null) response.* = try response.withCookies(scratch);
        response.headers = try describe(scratch, response.headers, result, stored != null);
        if (result == .converted) response.body = .{ .replaced = result.converted.body };
        const entry = stored orelse return .done;
        entry.headers = try describe(scratch, entry.headers, result, true);
        if (findRetryDelayS(result)) |after_s| {
            entry.freshness.stale_while_revalidate_s = 0;
            const age_s = @as(i64, @intCast(input.loop().wall_s)) - entry.freshness.born_s;
            entry.freshness.lifetime_s = @min(
                entry.freshness.lifetime_s,
                std.math.lossyCast(u32, age_s + after_s),
            );
        }
        return .done;
    }

    /// Decode Python's reply with the result of an image conversion, and copy it into `arena`.
    /// `reply` is null after a timeout, which counts as the result `busy`.
    pub fn takeReply(self: *Image, arena: std.mem.Allocator, reply: ?[]const u8) Error!void {
        const bytes = try arena.dupe(u8, reply orelse "");
        self.result = topics.readReply(.image, bytes, arena) orelse .busy;
    }

    /// Discard the state of an image conversion, and stop counting its bytes toward the node's
    /// limit on images that wait for conversion. Further calls do nothing.
    pub fn reset(self: *Image, loop: *LoopContext) void {
        if (self.charged_bytes > 0) {
            _ = loop.shared.buffer_budget.image_bytes.fetchSub(self.charged_bytes, .monotonic);
        }
        self.* = .{};
    }

    /// Buffer the original image as it arrives, and send it to Python for conversion once it is
    /// complete. The conversion is skipped if the image is too large or corrupt, or if too many
    /// bytes of images are already waiting.
    fn receive(self: *Image, input: *Input, fetch: *Fetch, scratch: *Scratch) Error!Step {
        const budget = &input.loop().shared.buffer_budget;
        const body = fetch.reading.body.items;
        const length = fetch.reading.head.content_length orelse body.len;
        if (length > @min(image_bytes_max, budget.imageBytesMax())) {
            return self.skip(input, .rejected);
        }
        if (self.verifier == null) {
            self.verifier = try body_filter.createVerifier(input, fetch, scratch);
        }
        const added = body[self.charged_bytes..];
        if (self.verifier) |verifier| verifier.update(added);
        self.charged_bytes = body.len;
        const queued_bytes = budget.image_bytes.fetchAdd(added.len, .monotonic) + added.len;
        if (queued_bytes > budget.imageBytesMax()) return self.skip(input, .busy);
        if (fetch.phase == .failed) return .broken;
        if (fetch.phase != .done) {
            if (fetch.window <= image_bytes_max) fetch.wake();
            fetch.window = image_bytes_max + 1;
            return .receiving;
        }
        const has_right_digest = if (self.verifier) |verifier| verifier.matches() else true;
        if (fetch.reading.has_extra_bytes or !has_right_digest) return self.skip(input, .rejected);
        return self.submit(input, body);
    }

    fn submit(self: *Image, input: *Input, original: []const u8) Step {
        const options = input.options().images;
        const query = topics.ImageQuery{
            .variant = variantOf(input),
            .wait_ms = options.wait_ms,
            .timeout_ms = options.timeout_ms,
            .queue_bytes_max = input.loop().shared.buffer_budget.imageBytesMax(),
            .site = @intFromPtr(input.snapshot.site),
            .original = original,
        };
        const id = input.context.nextId();
        if (!python.isResponsive(input) or
            !python.send(input, id, .{ .image = query }))
        {
            return self.skip(input, .busy);
        }
        // Python releases these bytes, because its copy can outlive the miss.
        self.charged_bytes = 0;
        const timeout_ms = options.wait_ms +| reply_margin_ms;
        return .{ .submitted = .{ .id = id, .timeout_ms = timeout_ms } };
    }

    fn skip(self: *Image, input: *const Input, result: Result) Step {
        self.reset(input.loop());
        self.result = result;
        python.notify(input, .immediate, .{ .image_skipped = result });
        return .done;
    }
};

/// If the site converts the requested image, replace the request's Accept header with a normalized
/// value that names the target format and width. That value selects the cached variant.
pub fn prepareRequest(input: *Input, scratch: *Scratch) Scratch.Error!void {
    const snapshot = input.snapshot;
    var buffer: image_variant.Buffer = undefined;
    const accept = snapshot.site.key.images.normalAccept(&snapshot.request, &buffer) orelse return;
    if (snapshot.decision.bypasses_cache and !hasWidth(accept)) return;
    input.is_image = true;
    const request = &input.request;
    request.message.headers = try request.message.headers.replace(scratch, .{
        .name = "Accept",
        .value = try scratch.concat(&.{accept}),
    });
    if (snapshot.request.has(.if_none_match) and image_variant.isNavigation(&snapshot.request)) {
        const conditions = http_headers.staticNames(&.{ "if-none-match", "if-modified-since" });
        request.message.headers = try request.message.headers.without(scratch, .{conditions});
    }
    // As an unkeyed header, Accept keeps requests for different variants from being collapsed.
    const unkeyed = try http_headers.NameSet.init(scratch, &.{ request.unkeyed, &.{"accept"} });
    request.unkeyed = unkeyed.names;
}

/// If the request is for an image that the node converts, return headers that make the origin send
/// the original: `Accept: */*`, and no range if the image is resized. Other requests keep theirs.
pub fn requestHeaders(
    input: *const Input,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!Headers {
    if (!input.is_image) return headers;
    const any_format = try headers.replace(scratch, .{ .name = "Accept", .value = "*/*" });
    if (!hasWidth(variantOf(input))) return any_format;
    // A range of the original is not a range of the resized image.
    return any_format.without(scratch, .{http_headers.staticNames(&.{ "range", "if-range" })});
}

/// Add `Vary: Accept` to the response for an image that the node converts. If the origin's 304
/// revalidates a converted image (`stored`), also remove the headers that describe only the
/// original, such as Content-Type.
pub fn adaptResponse(
    input: *const Input,
    fetch: *const Fetch,
    scratch: *Scratch,
    response: *Transformed,
    stored: ?Headers,
) Scratch.Error!void {
    if (!input.is_image) return;
    const stored_result = (stored orelse Headers{}).first("neurocache-image") orelse "";
    const is_converted = std.mem.eql(u8, stored_result, @tagName(Result.converted));
    for ([_]*Headers{ &response.headers, &response.evaluated }) |headers| {
        if (is_converted and fetch.reading.head.status == 304) {
            headers.* = try withoutBodyHeaders(scratch, headers.*);
        }
        headers.* = try vary.add(scratch, headers.*, &.{"Accept"});
    }
}

fn variantOf(input: *const Input) []const u8 {
    return input.request.message.headers.first("accept") orelse original_variant;
}

fn hasWidth(variant: []const u8) bool {
    return !std.mem.endsWith(u8, variant, "width=0");
}

/// Whether a response makes a browser save the file instead of displaying it. Any
/// Content-Disposition other than `inline` does so (RFC 6266 section 4.2).
fn isDownload(response: Headers) bool {
    const value = response.first("content-disposition") orelse return false;
    const disposition = char_scan.trim(std.mem.sliceTo(value, ';'));
    return char_scan.isToken(disposition) and !char_scan.equalsIgnoringCase(disposition, "inline");
}

/// Whether a response may be an image, so that its body is worth buffering for conversion. Origins
/// mislabel images, so any type is accepted if the length is known. A body of another type and of
/// unknown length may be an endless stream.
fn mayBeImage(fetch: *const Fetch, response: Headers) bool {
    if (content_type.isLiveStream(response)) return false;
    const media_type = response.first("content-type") orelse "";
    return fetch.reading.head.content_length != null or
        std.ascii.startsWithIgnoreCase(media_type, "image/");
}

/// Whether an origin's image must be converted. That is so if the request selects a width. A change
/// of format alone is worthwhile only if the result can be cached and reused. Downloads and
/// responses with `no-transform` are never converted.
fn needsConversion(
    input: *const Input,
    fetch: *const Fetch,
    scratch: *Scratch,
    response: *const Transformed,
    stored: ?*const Entry,
) Scratch.Error!bool {
    if (fetch.reading.head.status != 200 or
        fetch.flags.is_head_method or
        std.mem.eql(u8, variantOf(input), original_variant))
    {
        return false;
    }
    const headers = response.headers;
    if (response.body != .unchanged or headers.has("content-encoding")) return false;
    if (isDownload(headers) or !mayBeImage(fetch, headers)) return false;
    if ((try cache_control.ofResponse(scratch, headers, &.{})).has(.no_transform)) return false;
    if (hasWidth(variantOf(input))) return true;
    const entry = stored orelse return false;
    return entry.freshness.expiresS() > input.loop().wall_s or entry.headers.hasAny(validators);
}

/// Return the response headers after an attempt to convert an image, given those of the original. A
/// converted image gets its new Content-Type. If the conversion may succeed later, the original
/// loses its validators and caching headers, so that no cache keeps it for long.
fn describe(
    scratch: *Scratch,
    original: Headers,
    result: Result,
    is_stored: bool,
) Scratch.Error!Headers {
    var headers = original;
    if (result == .converted) {
        headers = try (try withoutBodyHeaders(scratch, headers)).extend(
            scratch,
            &.{.{ .name = "Content-Type", .value = result.converted.media_type }},
        );
    } else if (findRetryDelayS(result) != null) {
        // With a validator, a 304 would keep the original cached indefinitely.
        headers = try headers.without(scratch, .{
            validators,
            http_headers.staticNames(&.{ "expires", "cdn-cache-control" }),
        });
        headers = try headers.replace(scratch, .{
            .name = "Cache-Control",
            .value = if (is_stored) "no-cache" else "no-store",
        });
    }
    return headers.replace(scratch, .{ .name = result_header, .value = @tagName(result) });
}

/// Remove the headers that apply only to an image's original bytes, such as Content-Type and
/// digests, and derive a new ETag for the converted image (RFC 9110 section 8.8.1).
fn withoutBodyHeaders(scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
    return content_coding.withDerivedTag(scratch, try headers.without(scratch, .{body_headers}));
}
