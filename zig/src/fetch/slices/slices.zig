//! Caches large files in slices, so that a range request fetches little more than its range.
//!
//! A file is sliced if it is first requested with a range, or is too large for one object. Its key
//! then holds a manifest: an ordinary cached response without a body, which is stored, revalidated
//! and purged like any other. slab/slice_layout.zig has the format.
//!
//! A manifest also records the size of the slices, and a nonce that identifies this version of the
//! file in their keys. This source file decides what to request and whether the response becomes a
//! manifest. A miss that serves a manifest continues in transfer.zig. See
//! docs/development/decisions/0097-slices.md.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const metadata = @import("../../http/caching/metadata.zig");
const range = @import("../../http/caching/range.zig");
const response_parser = @import("../../http/response_parser.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const slices_file = @import("file.zig");
const range_fetch = @import("range_fetch.zig");
const Content = range_fetch.Content;
const File = slices_file.File;
const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Error = @import("../state/error.zig").Error;
const Headers = http_headers.Headers;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Layout = @import("../../slab/slice_layout.zig").Layout;
const Mark = @import("../../shared/slice_locks.zig").Mark;
const Object = @import("../../arena/object_layout.zig").Object;
const OriginRequest = @import("../state/origin_attempts.zig").OriginRequest;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SliceLock = @import("../../shared/slice_locks.zig").SliceLock;
const Transfer = @import("transfer.zig").Transfer;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;
const Version = range_fetch.Version;

/// How often a request may start over because the file that it reads from cached slices has changed
/// at the origin. After that, it is forwarded without slicing.
pub const restarts_max = 2;
/// Some origins limit the length of a range to less than the configured slice size. That length
/// then becomes the file's slice size, but only if the file needs at most this many slices.
const short_slices_max = 16;
/// Headers that describe only the bytes of one response. They are not stored with a sliced file,
/// because later responses have other ranges of it.
const message_headers = http_headers.staticNames(&.{
    "content-range",
    "content-length",
    "content-digest",
    "content-md5",
});

pub const State = struct {
    /// Whether the response to this request may be cached in slices.
    is_allowed: bool = false,
    /// The Range header that the origin gets in place of the client's, which is usually widened to
    /// whole slices. Null if the cache has not chosen a range.
    range: ?[]const u8 = null,
    /// Which bytes of the file the response has. It is set only if the response is cached as the
    /// whole file with status 200, although it is a 206 or is too large for one object.
    content: ?Content = null,
    /// The file's total length, slice size and version ID, if the response is cached in slices.
    /// Otherwise it is null.
    layout: ?Layout = null,
    /// Whether a large file from a peer is so rarely requested on this node that only its headers
    /// and layout are cached here, and none of its slices.
    skips_slices: bool = false,
    lock: ?SliceLock = null,
    transfer: ?*Transfer = null,

    /// End the download of slices that is in progress, release the slice lock, and return to the
    /// initial state. Further calls do nothing.
    pub fn reset(self: *State) void {
        if (self.transfer) |transfer| transfer.deinit();
        self.setLock(null);
        self.* = .{};
    }

    /// Forget whether and how the current response would be cached in slices, because it is
    /// discarded or evaluated again. The range to request stays.
    pub fn forgetResponse(self: *State) void {
        self.content, self.layout, self.skips_slices = .{ null, null, false };
    }

    /// If the response is cached in slices, record the file's total length, slice size and version
    /// ID in its metadata.
    pub fn describe(self: *const State, meta: *metadata.Metadata) void {
        const layout = self.layout orelse return;
        meta.complete_length, meta.slice_bytes, meta.slice_nonce = .{
            layout.total_bytes,
            layout.slice_bytes,
            layout.nonce,
        };
    }

    /// Release the lock that this request holds on a slice of a file, and try to take `wanted`
    /// instead. Other requests wait for a locked slice instead of fetching it. If `wanted` is null
    /// or another request has it, this one holds no lock afterward.
    pub fn setLock(self: *State, wanted: ?SliceLock) void {
        if (std.meta.eql(self.lock, wanted)) return;
        if (self.lock) |held| _ = held.release();
        self.lock = if (wanted != null and wanted.?.tryAcquire()) wanted else null;
    }
};

/// Remove a sliced file from the cache, because the missing slices of its version can no longer be
/// fetched. If the origin does not support ranges, or the file keeps changing, the node also stops
/// slicing this URL for a while.
pub fn retire(
    input: *const Input,
    cache: *const CacheUse,
    file: File,
    cause: range_fetch.Check,
) void {
    const loop = input.loop();
    const url = cache.key.url;
    const was_current = file.remove();
    if (cause == .unsupported or
        (was_current and Mark.changed.isSet(loop.shared, url, loop.now_ms)))
    {
        Mark.unsliceable.set(loop.shared, url, loop.now_ms);
    }
    if (was_current) Mark.changed.set(loop.shared, url, loop.now_ms);
}

// ---------------------------------------------------------------- the request

/// Whether a cache lookup may return this object. A single slice (status 206) is never a complete
/// response. A sliced file is skipped too if the request has already had to start over too often
/// because the file changed.
pub fn isUsable(input: *const Input, object: *const Object) bool {
    return object.status() != 206 and
        (input.restart_count < restarts_max or Layout.of(object) == null);
}

/// Decide whether the response to a miss may be cached in slices, and which range to request from
/// the origin. If the client's range must be forwarded unchanged instead, this turns request
/// collapsing off. Call once `cache.may_collapse` and `cache.key` are set.
pub fn plan(
    self: *State,
    input: *Input,
    cache: *CacheUse,
    scratch: *Scratch,
    stale: ?*Object,
    vary_names: []const []const u8,
) Error!void {
    const loop = input.loop();
    const snapshot = input.snapshot;
    self.reset();
    // An image is converted as a whole.
    if (input.is_image) return;
    const headers = input.request.message.headers;
    const slice_bytes = snapshot.settings.policy.options.cache.slice_bytes;
    const selecting_names = if (stale != null) vary_names else snapshot.site.key.selecting_names;
    self.is_allowed = slice_bytes > 0 and cache.may_collapse and cache.forward != .bypass and
        input.restart_count < restarts_max and
        http_headers.containsAll(selecting_names, input.request.unkeyed) and
        !Mark.unsliceable.isSet(loop.shared, cache.key.url, loop.now_ms) and
        !Mark.unsliceable.isSet(loop.shared, cache.key.collapse, loop.now_ms);
    const layout = if (stale) |object| Layout.of(object) else null;
    // A complete object is revalidated as a whole, unless it may have grown. Each new part would
    // then cost a download of the entire file.
    if (stale != null and
        layout == null and
        !(self.is_allowed and cache.reason == .range_past_end) and
        (stale.?.etag().len > 0 or stale.?.lastModified() != 0))
    {
        return;
    }
    const needs_body = !input.is_background and snapshot.request.method == .get;
    const is_unaffected = if (needs_body) !headers.has("range") else layout == null;
    if (is_unaffected) return;
    const wanted =
        range.firstSpec(if (needs_body) headers.single("range") orelse "" else "bytes=0-0");
    if (self.is_allowed and wanted != null) {
        self.range = try input.keep(try alignRange(scratch, wanted.?, slice_bytes));
    } else if (needs_body) {
        cache.may_collapse = false;
    }
}

/// Return a Range value that is extended to whole slices. A suffix range such as `bytes=-500` stays
/// as it is, because its position is unknown until a response shows the file's length.
fn alignRange(scratch: *Scratch, wanted: range.Spec, slice_bytes: u64) Scratch.Error![]const u8 {
    if (wanted == .suffix_length) return scratch.print("bytes=-{d}", .{wanted.suffix_length});
    const first = wanted.from.first / slice_bytes * slice_bytes;
    const last = wanted.from.last orelse Content.bytes_max;
    if (last >= Content.bytes_max) return scratch.print("bytes={d}-", .{first});
    return scratch.print("bytes={d}-{d}", .{ first, (last / slice_bytes + 1) * slice_bytes - 1 });
}

/// Add the Range that the cache has chosen, which covers whole slices of a file, to a request to an
/// origin or a peer. If-Range is added too if the range is useful only for one version.
pub fn addRange(
    self: *const State,
    input: *const Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!Headers {
    if (self.transfer) |transfer| {
        return transfer.request.?.addHeaders(scratch, headers, transfer.version);
    }
    // Range applies only to GET (RFC 9110 section 14.2), but some origins also apply it to HEAD.
    if (cache.is_used and !cache.may_collapse and input.snapshot.request.method == .head) {
        return headers.without(scratch, .{http_headers.staticNames(&.{"range"})});
    }
    const ranged = try headers.replace(scratch, .{
        .name = "Range",
        .value = self.range orelse return headers,
    });
    // A client that has another version needs the whole file.
    return ranged.replace(scratch, .{
        .name = "If-Range",
        .value = input.request.message.headers.first("if-range") orelse return ranged,
    });
}

/// Return a bit mask of the origins to avoid when a sliced file is revalidated or its missing
/// slices are fetched, because they are unlikely to have the cached version.
pub fn avoidedOrigins(
    self: *const State,
    cache: *const CacheUse,
    set: *const origin_set.OriginSet,
) origin_set.Mask {
    const transfer = self.transfer orelse {
        return slices_file.otherOrigins(
            set,
            (Layout.of(cache.stale orelse return 0) orelse return 0).nonce,
        );
    };
    if (transfer.request.?.tried != 0) return transfer.request.?.tried;
    return slices_file.otherOrigins(set, transfer.file.layout.nonce);
}

fn hasSentRange(origin: *const OriginRequest) bool {
    return response_parser.Lines.find(origin.head.headers, "range") != null;
}

// ---------------------------------------------------------------- the response

/// Change the status of an origin's response from 200 to 206 if its Content-Range shows that it has
/// only a part of the file. Otherwise, that part would be cached as the whole file.
pub fn correctStatus(origin: *const OriginRequest, fetch: *Fetch, received: Headers) void {
    const head = &fetch.reading.head;
    if (head.status != 200 or !std.mem.eql(u8, origin.head.method, "GET")) return;
    const range_text = received.first("content-range") orelse return;
    const content_range = range.ContentRange.parse(range_text) orelse return;
    if (content_range.isMislabeledPart(head.content_length, hasSentRange(origin))) {
        head.status = 206;
    }
}

/// Decide whether an origin's response, which may have only a part of a file, is cached as that
/// whole file with status 200. If so, set `self.content` to the bytes that it has. If the file is
/// cached in slices, also set `self.layout` to their size and number.
pub fn interpret(
    self: *State,
    input: *Input,
    cache: *const CacheUse,
    origin: *const OriginRequest,
    fetch: *const Fetch,
    scratch: *Scratch,
    response: *Transformed,
) Error!void {
    const settings = input.snapshot.settings;
    self.forgetResponse();
    const content = findContent(self, input, origin, fetch, response) orelse return;
    const is_complete = content.span.length == content.total_bytes;
    const version = Version.of(response.evaluated, content.total_bytes, input.loop().wall_s);
    // The permissive profile combines ranges without the strong validator that RFC 9110 section
    // 15.3.7.3 requires.
    const is_sliceable = self.is_allowed and
        (version.is_strong or (settings.policy.isPermissive() and !is_complete));
    const limits = &input.options().cache;
    if (is_sliceable and !(is_complete and content.total_bytes <= limits.slice_bytes)) {
        try beginManifest(self, input, cache, scratch, content, .{
            .version = version,
            .slice_bytes = chooseSliceBytes(input, content),
            .source = if (origin.attempts) |*attempts| attempts.index else 0,
        });
    } else if (!is_complete or content.total_bytes > limits.object_bytes_max) {
        return;
    }
    self.content = content;
    response.evaluated = try ofCompleteFile(self, scratch, response.evaluated);
}

/// Decide whether a response from a peer's cache is stored in slices on this node, and set
/// `self.content` and `self.layout` if so. `content` says which bytes of the file it has, and
/// `meta` is the peer's metadata for it. Returns true if it is sliced.
pub fn interpretCopy(
    self: *State,
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    content: Content,
    headers: Headers,
    meta: *const metadata.Metadata,
) Error!bool {
    const version = Version.of(headers, content.total_bytes, input.loop().wall_s);
    const is_sliced = meta.slice_bytes > 0;
    const offers_ranges = headers.hasMember("accept-ranges", "bytes");
    // The rest of the file may have to come from the origin.
    if (!self.is_allowed or !(is_sliced or (version.is_strong and offers_ranges))) {
        return false;
    }
    try beginManifest(self, input, cache, scratch, content, .{
        .version = version,
        .slice_bytes = if (is_sliced) meta.slice_bytes else input.options().cache.slice_bytes,
        .source = slices_file.sourceOf(meta.slice_nonce),
    });
    self.content = content;
    return true;
}

const NewFile = struct {
    version: Version,
    slice_bytes: u64,
    /// The index of the origin server that has supplied this version of the file.
    source: u6,
};

fn beginManifest(
    self: *State,
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    content: Content,
    file: NewFile,
) Error!void {
    const layout = try chooseLayout(input, cache, scratch, file);
    self.layout = layout;
    try adoptOriginsRange(self, input, scratch, content);
    // Waiting requests must find the first slice locked as soon as they find the manifest.
    self.setLock(.of(input.loop().shared, layout.nonce, content.span.offset / layout.slice_bytes));
}

/// Return which bytes of a file a response has, and the file's total length. Returns null unless
/// the response is a 206 to a range request, or a 200 that is too large for one cached object.
fn findContent(
    self: *const State,
    input: *const Input,
    origin: *const OriginRequest,
    fetch: *const Fetch,
    response: *const Transformed,
) ?Content {
    const head = &fetch.reading.head;
    const headers = response.evaluated;
    if (response.body != .unchanged or !std.mem.eql(u8, origin.head.method, "GET")) {
        return null;
    }
    if (head.status == 206) {
        return if (hasSentRange(origin)) .ofPartial(headers, head.content_length) else null;
    }
    const length = head.content_length orelse return null;
    if (head.status != 200 or
        length <= input.options().cache.object_bytes_max or
        length > Content.bytes_max)
    {
        return null;
    }
    if (isRangeIgnored(self, input, fetch)) return null;
    if (range.ContentRange.parse(headers.first("content-range") orelse "")) |declared| {
        if (declared.isIncomplete(length)) return null;
    }
    return if (headers.hasMember("accept-ranges", "bytes")) .ofComplete(length) else null;
}

/// If the client's range was forwarded unchanged, but the origin's 206 starts at other bytes,
/// replace the client's range with the origin's. The client then gets what it would get without a
/// cache. That is valid, because a 206 states which bytes it has (RFC 9110 section 15.3.7).
fn adoptOriginsRange(
    self: *const State,
    input: *Input,
    scratch: *Scratch,
    content: Content,
) Scratch.Error!void {
    const headers = &input.request.message.headers;
    const own = headers.single("range") orelse return;
    if (!std.mem.eql(u8, own, self.range orelse return)) return;
    var spans: [range.ranges_max]range.Span = undefined;
    const span = content.span;
    if (range.select(own, content.total_bytes, &spans) != .spans or
        (span.offset <= spans[0].offset and spans[0].offset < span.end()))
    {
        return;
    }
    headers.* = try headers.replace(scratch, .{
        .name = "Range",
        .value = try scratch.print("bytes={d}-{d}", .{ span.offset, span.end() - 1 }),
    });
    try input.keepRequest();
}

pub fn isRangeIgnored(self: *const State, input: *const Input, fetch: *const Fetch) bool {
    return self.range != null and
        fetch.reading.head.status == 200 and
        !input.request.message.headers.has("if-range");
}

fn chooseSliceBytes(input: *const Input, content: Content) u64 {
    const slice_bytes = input.options().cache.slice_bytes;
    const span = content.span;
    const is_short = span.offset == 0 and
        span.length < slice_bytes and
        content.total_bytes / span.length < short_slices_max;
    return if (is_short) span.length else slice_bytes;
}

fn chooseLayout(
    input: *Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    file: NewFile,
) Error!Layout {
    const version, const slice_bytes = .{ file.version, file.slice_bytes };
    // A peer gets no preconditions, and an origin may ignore them. If the version is the same, its
    // slices stay valid.
    if (cache.stale) |stale| {
        if (Layout.of(stale)) |previous| {
            if (version.is_strong and previous.slice_bytes == slice_bytes) {
                const stale_headers: Headers = try .parse(scratch, stale.headers());
                if (version.equals(.of(stale_headers, previous.total_bytes, input.loop().wall_s))) {
                    return previous;
                }
            }
        }
    }
    input.context.nonce += 1;
    return .{
        .total_bytes = version.total_bytes,
        .slice_bytes = slice_bytes,
        .nonce = slices_file.makeNonce(input.context.nonce, file.source),
    };
}

/// Convert the headers of a partial response to those of the 200 under which the whole file is
/// cached, for example by removing Content-Range. Other responses keep their headers.
pub fn ofCompleteFile(
    self: *const State,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!Headers {
    if (self.content == null) return headers;
    const complete = try headers.without(scratch, .{message_headers});
    // A downstream cache would request slices, and get them from the uncompressed file.
    if (complete.has("content-encoding")) {
        return complete.without(scratch, .{http_headers.staticNames(&.{"accept-ranges"})});
    }
    // nginx sends this header only with a 200.
    if (complete.has("accept-ranges")) return complete;
    return complete.extend(scratch, &.{.{ .name = "Accept-Ranges", .value = "bytes" }});
}

/// Cut the client's own range out of a response to a range that was extended to whole slices.
/// Returns false if the response cannot serve the client.
pub fn fitToClient(
    self: *const State,
    input: *const Input,
    cache: *const CacheUse,
    fetch: *const Fetch,
    scratch: *Scratch,
    response: *Transformed,
) Scratch.Error!bool {
    const head = &fetch.reading.head;
    if (head.status != 200 and head.status != 206 and head.status != 416) return true;
    const request = input.request.message.headers;
    const own = if (input.snapshot.request.method == .get) request.first("range") else null;
    const is_forwarded = !cache.replacesPreconditions();
    const sent = self.range orelse if (is_forwarded) own else null;
    if (head.status == 200) return own == null or sent != null;
    if (own == null or sent == null) return head.status == 416 and own == null and sent == null;
    // Preconditions take precedence over the range, and the origin has not seen them.
    if (!is_forwarded and (request.has("if-none-match") or request.has("if-modified-since"))) {
        return false;
    }
    if (std.mem.eql(u8, own.?, sent.?)) return true;

    const content_range = response.headers.single("content-range") orelse "";
    const total_text = http_headers.partition(content_range, '/')[1] orelse return false;
    var spans: [range.ranges_max]range.Span = undefined;
    const total_bytes = http_headers.parseSaturating(u63, total_text) orelse return false;
    const selection = range.select(own.?, total_bytes, &spans);
    if (head.status == 416) return selection == .unsatisfiable;
    const content = Content.ofPartial(response.headers, head.content_length) orelse return false;
    if (selection != .spans or selection.spans.len != 1) return false;
    const wanted = selection.spans[0];
    if (std.meta.eql(wanted, content.span)) return true;
    if (wanted.offset < content.span.offset or wanted.end() > content.span.end()) return false;
    if (response.body != .unchanged) return false;

    const others = try response.headers.without(scratch, .{message_headers});
    const last = wanted.end() - 1;
    response.headers = try others.extend(scratch, &.{.{
        .name = "Content-Range",
        .value = try scratch.print("bytes {d}-{d}/{d}", .{ wanted.offset, last, total_bytes }),
    }});
    const offset = wanted.offset - content.span.offset;
    response.body = .{ .part = .{ .offset = offset, .length = wanted.length } };
    return true;
}

/// Return the length of a cached response's complete body. For a file that is cached in slices,
/// that is the length of the whole file, although the object itself has no body.
pub fn completeLength(object: *const Object) u64 {
    return if (Layout.of(object)) |layout| layout.total_bytes else object.bodyLength();
}

/// Give up caching a file in slices because its response is not stored, and cut the client's own
/// range out of that response. If the request had a range for slices, the key is not sliced again
/// for a while. Returns false if the response cannot serve the client.
pub fn abandon(
    self: *State,
    input: *const Input,
    cache: *const CacheUse,
    fetch: *Fetch,
    scratch: *Scratch,
    response: *Transformed,
) Scratch.Error!bool {
    defer self.reset();
    const loop = input.loop();
    const is_partial = self.range != null and fetch.reading.head.status == 206;
    if (isRangeIgnored(self, input, fetch) or is_partial) {
        Mark.unsliceable.set(loop.shared, cache.key.collapse, loop.now_ms);
    }
    return fitToClient(self, input, cache, fetch, scratch, response);
}

/// Whether the origin has rejected a request for slices because of its client, as hotlink
/// protection does. The client then needs the origin's response to its headers.
pub fn isClientRejected(input: *const Input, status: u16) bool {
    return status < 500 and input.restart_count < restarts_max;
}
