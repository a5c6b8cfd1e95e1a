//! Caches large files in slices, so that a range request fetches little more than its range.
//!
//! A file is sliced if it is first requested with a range, or is too large for one object. Its key
//! then holds a manifest: an ordinary cached response without a body, which is stored, revalidated
//! and purged like any other. slab/slice_layout.zig has the format.
//!
//! This file decides what to request and whether the response becomes a manifest. A miss that
//! serves a manifest continues in transfer.zig. See docs/development/decisions/0097-slices.md.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const range = @import("../../http/caching/range.zig");
const response_parser = @import("../../http/response_parser.zig");
const char_scan = @import("../../http/char_scan.zig");
const object_registration = @import("../../slab/object_registration.zig");
const origin_set = @import("../../upstream/origin_set.zig");
const background = @import("../background.zig");
const failure = @import("../failure.zig");
const image = @import("../storing/image.zig");
const origin_request = @import("../origin_request.zig");
const origin_response = @import("../origin_response.zig");
const report = @import("../report.zig");
const slices_file = @import("file.zig");
const range_fetch = @import("range_fetch.zig");
const Command = @import("../../shared/python_command.zig").Command;
const Content = range_fetch.Content;
const Context = @import("../miss.zig").Context;
const File = slices_file.File;
const Error = @import("../miss.zig").Error;
const Headers = http_headers.Headers;
const Layout = @import("../../slab/slice_layout.zig").Layout;
const Mark = @import("../../shared/slice_locks.zig").Mark;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Part = @import("../../http/caching/reply.zig").Part;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SliceLock = @import("../../shared/slice_locks.zig").SliceLock;
const Transfer = @import("transfer.zig").Transfer;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;
const Version = range_fetch.Version;

/// A request that has found this many versions gone is forwarded without slicing.
const restarts_max = 2;
/// Limit on the slices of a file whose origin returns less than the configured slice size.
const short_slices_max = 16;
/// These describe one message, not the responses that are later built from its bytes.
const message_headers = http_headers.staticNames(&.{
    "content-range",
    "content-length",
    "content-digest",
    "content-md5",
});

pub const State = struct {
    /// Whether the response may become a manifest.
    is_allowed: bool = false,
    /// The Range that the origin gets in place of the client's.
    range: ?[]const u8 = null,
    restart_count: u8 = 0,
    /// Set if the response is stored as a 200, although it is a 206 or too large for one object.
    content: ?Content = null,
    /// Set if it is stored as a manifest.
    layout: ?Layout = null,
    lock: ?SliceLock = null,
    transfer: ?*Transfer = null,

    /// Release everything. Idempotent.
    pub fn reset(self: *State) void {
        if (self.transfer) |transfer| transfer.deinit();
        self.setLock(null);
        const restart_count = self.restart_count;
        self.* = .{ .restart_count = restart_count };
    }

    /// Release the slice lock, and try to take another one.
    pub fn setLock(self: *State, wanted: ?SliceLock) void {
        if (std.meta.eql(self.lock, wanted)) return;
        if (self.lock) |held| _ = held.release();
        self.lock = if (wanted != null and wanted.?.tryAcquire()) wanted else null;
    }
};

/// Stop serving a version whose missing slices cannot be fetched.
pub fn retire(miss: *Miss, file: File, cause: range_fetch.Check) void {
    const loop = miss.loop();
    const url = miss.lock_key.url;
    const was_current = file.remove();
    if (cause == .unsupported or
        (was_current and Mark.changed.isSet(loop.shared, url, loop.now_ms)))
    {
        Mark.unsliceable.set(loop.shared, url, loop.now_ms);
    }
    if (was_current) Mark.changed.set(loop.shared, url, loop.now_ms);
}

// ---------------------------------------------------------------- the request

/// Whether a lookup may return this object. A 206 is never a complete response.
pub fn isUsable(miss: *const Miss, object: *const Object) bool {
    return object.status() != 206 and
        (miss.slices.restart_count < restarts_max or Layout.of(object) == null);
}

/// Decide whether the fetch may lead to slices, and which range it requests. Call once
/// `miss.may_collapse` and `miss.lock_key` are set. A range that is forwarded unchanged does not
/// collapse.
pub fn plan(
    miss: *Miss,
    scratch: *Scratch,
    stale: ?*Object,
    vary_names: []const []const u8,
) Error!void {
    const self = &miss.slices;
    const loop = miss.loop();
    const snapshot = miss.snapshot;
    self.reset();
    // An image is converted as a whole.
    if (miss.image.is_requested) return;
    const headers = miss.request.message.headers;
    const slice_bytes = snapshot.settings.slice_bytes;
    const selecting_names = if (stale != null) vary_names else snapshot.site.key.selecting_names;
    self.is_allowed = slice_bytes > 0 and miss.may_collapse and miss.forward != .bypass and
        self.restart_count < restarts_max and
        http_headers.containsAll(selecting_names, miss.request.unkeyed) and
        !Mark.unsliceable.isSet(loop.shared, miss.lock_key.url, loop.now_ms) and
        !Mark.unsliceable.isSet(loop.shared, miss.lock_key.collapse, loop.now_ms);
    const layout = if (stale) |object| Layout.of(object) else null;
    // A complete object is revalidated as a whole.
    if (stale != null and
        layout == null and
        (stale.?.etag().len > 0 or stale.?.lastModified() != 0))
    {
        return;
    }
    const needs_body = !miss.is_background and snapshot.request.method == .get;
    const is_unaffected = if (needs_body) !headers.has("range") else layout == null;
    if (is_unaffected) return;
    const wanted =
        range.firstSpec(if (needs_body) headers.single("range") orelse "" else "bytes=0-0");
    if (self.is_allowed and wanted != null) {
        self.range = try miss.keep(try alignRange(scratch, wanted.?, slice_bytes));
    } else if (needs_body) {
        miss.may_collapse = false;
    }
}

/// Extend a range to slice boundaries. Those of a suffix are unknown until the response has the
/// length.
fn alignRange(scratch: *Scratch, wanted: range.Spec, slice_bytes: u64) Scratch.Error![]const u8 {
    if (wanted == .suffix_length) return scratch.print("bytes=-{d}", .{wanted.suffix_length});
    const first = wanted.from.first / slice_bytes * slice_bytes;
    const last = wanted.from.last orelse Content.bytes_max;
    if (last >= Content.bytes_max) return scratch.print("bytes={d}-", .{first});
    return scratch.print("bytes={d}-{d}", .{ first, (last / slice_bytes + 1) * slice_bytes - 1 });
}

/// Add the cache's own Range to the headers of an origin request.
pub fn addRange(miss: *const Miss, scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
    if (miss.slices.transfer) |transfer| {
        return transfer.request.?.addHeaders(scratch, headers, transfer.version);
    }
    // Range applies only to GET (RFC 9110 section 14.2), but some origins also apply it to HEAD.
    if (miss.uses_cache and !miss.may_collapse and miss.snapshot.request.method == .head) {
        return headers.without(scratch, .{http_headers.staticNames(&.{"range"})});
    }
    const ranged = try headers.replace(scratch, .{
        .name = "Range",
        .value = miss.slices.range orelse return headers,
    });
    // A client that has another version needs the whole file.
    return ranged.replace(scratch, .{
        .name = "If-Range",
        .value = miss.request.message.headers.first("if-range") orelse return ranged,
    });
}

/// Return the origins that are unlikely to have the version that the miss revalidates or sends.
pub fn avoidedOrigins(miss: *const Miss, set: *const origin_set.OriginSet) origin_set.Mask {
    const transfer = miss.slices.transfer orelse {
        return slices_file.otherOrigins(
            set,
            (Layout.of(miss.stale orelse return 0) orelse return 0).nonce,
        );
    };
    if (transfer.request.?.tried != 0) return transfer.request.?.tried;
    return slices_file.otherOrigins(set, transfer.file.layout.nonce);
}

fn hasSentRange(miss: *const Miss) bool {
    return response_parser.Lines.find(miss.origin_request.headers, "range") != null;
}

// ---------------------------------------------------------------- the response

/// Turn a 200 that has only the part that its Content-Range describes into a 206.
pub fn correctStatus(miss: *Miss, received: Headers) void {
    const head = &miss.fetch.?.reading.head;
    if (head.status != 200 or !std.mem.eql(u8, miss.origin_request.method, "GET")) return;
    const range_text = received.first("content-range") orelse return;
    const content_range = range.ContentRange.parse(range_text) orelse return;
    if (content_range.isMislabeledPart(head.content_length, hasSentRange(miss))) head.status = 206;
}

/// Decide whether the caching rules evaluate a response as the complete file, and set `content` and
/// `layout` accordingly.
pub fn interpret(miss: *Miss, scratch: *Scratch, response: *Transformed) Error!void {
    const self = &miss.slices;
    const settings = miss.snapshot.settings;
    self.content, self.layout = .{ null, null };
    const content = findContent(miss, response) orelse return;
    const is_complete = content.span.length == content.total_bytes;
    const version = Version.of(response.evaluated, content.total_bytes, miss.loop().wall_s);
    const is_sliceable = self.is_allowed and
        (version.is_strong or (settings.combines_without_validator and !is_complete));
    if (is_sliceable and !(is_complete and content.total_bytes <= settings.slice_bytes)) {
        self.layout = try chooseLayout(miss, scratch, content, version);
        try adoptOriginsRange(miss, scratch, content);
        // Waiting requests must find the first slice locked as soon as they find the manifest.
        const slice_number = content.span.offset / self.layout.?.slice_bytes;
        self.setLock(.of(miss.loop().shared, self.layout.?.nonce, slice_number));
    } else if (!is_complete or content.total_bytes > settings.policy.object_bytes_max) {
        return;
    }
    self.content = content;
    response.evaluated = try ofCompleteFile(miss, scratch, response.evaluated);
}

/// Return the content of a requested 206, or of a 200 that only slices can hold.
fn findContent(miss: *const Miss, response: *const Transformed) ?Content {
    const head = &miss.fetch.?.reading.head;
    const headers = response.evaluated;
    if (response.body != .unchanged or !std.mem.eql(u8, miss.origin_request.method, "GET")) {
        return null;
    }
    if (head.status == 206) {
        return if (hasSentRange(miss)) .ofPartial(headers, head.content_length) else null;
    }
    const length = head.content_length orelse return null;
    if (head.status != 200 or
        length <= miss.snapshot.settings.policy.object_bytes_max or
        length > Content.bytes_max)
    {
        return null;
    }
    if (isRangeIgnored(miss)) return null;
    if (range.ContentRange.parse(headers.first("content-range") orelse "")) |declared| {
        if (declared.isIncomplete(length)) return null;
    }
    var units = char_scan.TokenList{ .rest = headers.first("accept-ranges") orelse return null };
    while (units.next()) |unit| {
        if (char_scan.equalsIgnoringCase(unit, "bytes")) {
            return .{ .span = .{ .offset = 0, .length = length }, .total_bytes = length };
        }
    }
    return null;
}

/// If the origin has returned other bytes for the client's own range, the client gets those, as it
/// would without a cache. A 206 describes itself (RFC 9110 section 15.3.7).
fn adoptOriginsRange(miss: *Miss, scratch: *Scratch, content: Content) Scratch.Error!void {
    const headers = &miss.request.message.headers;
    const own = headers.single("range") orelse return;
    if (!std.mem.eql(u8, own, miss.slices.range orelse return)) return;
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
    try origin_request.keepRequest(miss);
}

fn isRangeIgnored(miss: *const Miss) bool {
    return miss.slices.range != null and
        miss.fetch.?.reading.head.status == 200 and
        !miss.request.message.headers.has("if-range");
}

fn chooseLayout(miss: *Miss, scratch: *Scratch, content: Content, version: Version) Error!Layout {
    var slice_bytes = miss.snapshot.settings.slice_bytes;
    const span = content.span;
    if (span.offset == 0 and
        span.length < slice_bytes and
        content.total_bytes / span.length < short_slices_max)
    {
        slice_bytes = span.length;
    }
    // If the origin has ignored the preconditions but the version is the same, its slices stay
    // valid.
    if (miss.stale) |stale| {
        if (Layout.of(stale)) |previous| {
            if (version.is_strong and previous.slice_bytes == slice_bytes) {
                const stale_headers: Headers = try .parse(scratch, stale.headers());
                if (version.equals(.of(stale_headers, previous.total_bytes, miss.loop().wall_s))) {
                    return previous;
                }
            }
        }
    }
    miss.context.nonce += 1;
    const source = if (miss.attempts) |*attempts| attempts.index else 0;
    return .{
        .total_bytes = content.total_bytes,
        .slice_bytes = slice_bytes,
        .nonce = slices_file.makeNonce(miss.context.nonce, source),
    };
}

/// Return the headers of the response as those of the 200 that is stored.
pub fn ofCompleteFile(
    miss: *const Miss,
    scratch: *Scratch,
    headers: Headers,
) Scratch.Error!Headers {
    if (miss.slices.content == null) return headers;
    return headers.without(scratch, .{message_headers});
}

/// Handle a response that is not stored. If it is not what the client has requested, repeat the
/// request in its original form and return true.
pub fn tryRefetch(miss: *Miss, scratch: *Scratch, response: Headers) Error!bool {
    const self = &miss.slices;
    const loop = miss.loop();
    const status = miss.fetch.?.reading.head.status;
    if (isRangeIgnored(miss) or (self.range != null and status == 206)) {
        Mark.unsliceable.set(loop.shared, miss.lock_key.collapse, loop.now_ms);
    }
    const is_suitable = suitsClient(miss, response);
    self.reset();
    if (is_suitable) return false;
    if (!miss.may_collapse and !miss.is_conditional) {
        try failure.respond(miss, scratch, .invalid);
        return true;
    }
    const slab = loop.slab;
    if (miss.stale) |stale| {
        if (!miss.request.message.isPersonal() and
            miss.request.unkeyed.len == 0 and
            !background.isAnonymous(miss))
        {
            object_registration.delete(slab, stale.key()) catch {};
        }
        slab.unpin(stale);
    }
    miss.stale, miss.may_collapse, miss.is_conditional, miss.reason = .{
        null,
        false,
        false,
        "no-slices",
    };
    miss.releaseLock(.retry_lookup);
    report.endAttempt(miss);
    miss.body.deinit();
    image.reset(miss);
    miss.endFetch();
    if (miss.hasClient()) try origin_request.send(miss, scratch) else miss.finish();
    return true;
}

fn suitsClient(miss: *const Miss, response: Headers) bool {
    const head = &miss.fetch.?.reading.head;
    if (head.status != 200 and head.status != 206 and head.status != 416) return true;
    const request = miss.request.message.headers;
    const own = if (miss.snapshot.request.method == .get) request.first("range") else null;
    const is_forwarded = !miss.may_collapse and !miss.is_conditional;
    const sent = miss.slices.range orelse if (is_forwarded) own else null;
    if (head.status == 200) return own == null or sent != null;
    if (own == null or sent == null) return head.status == 416 and own == null and sent == null;
    if (std.mem.eql(u8, own.?, sent.?)) return true;

    const content_range = response.single("content-range") orelse "";
    const total_text = http_headers.partition(content_range, '/')[1] orelse return false;
    var spans: [range.ranges_max]range.Span = undefined;
    const total_bytes = http_headers.parseSaturating(u63, total_text) orelse return false;
    const selection = range.select(own.?, total_bytes, &spans);
    if (head.status == 416) return selection == .unsatisfiable;
    const content = Content.ofPartial(response, head.content_length) orelse return false;
    return selection == .spans and
        selection.spans.len == 1 and
        std.meta.eql(selection.spans[0], content.span);
}

// ---------------------------------------------------------------- serving a manifest

/// Return the length of the body that an object has, or that it describes if it is a manifest.
pub fn completeLength(object: *const Object) u64 {
    return if (Layout.of(object)) |layout| layout.total_bytes else object.bodyLength();
}

/// Whether `object` is a manifest, and the slice with which the response `head` begins is missing.
pub fn lacksFirstSlice(miss: *const Miss, object: *Object, head: *const Command) bool {
    const file = File{
        .loop = miss.loop(),
        .manifest = object,
        .layout = Layout.of(object) orelse return false,
    };
    if (!hasBody(miss, head)) return false;
    const offset = if (miss.multipart.len > 0)
        miss.multipart[0].span.offset
    else
        head.response.offset;
    return file.find(file.numberAt(offset)) == null;
}

fn hasBody(miss: *const Miss, head: *const Command) bool {
    return miss.hasClient() and
        miss.snapshot.request.method != .head and
        (head.response.status == 200 or head.response.status == 206);
}

/// Send `head`, whose object is a manifest, with a body from slices. The miss continues in a later
/// step.
pub fn respond(miss: *Miss, head: *Command) void {
    const manifest = head.object.?;
    defer miss.loop().slab.unpin(manifest);
    head.object, head.response.object = .{ null, 0 };
    const single = [_]Part{.{
        .framing = "",
        .span = .{ .offset = head.response.offset, .length = head.response.length },
    }};
    const parts = if (!hasBody(miss, head))
        &.{}
    else if (miss.multipart.len > 0)
        miss.multipart
    else
        &single;
    begin(miss, manifest, head, parts);
}

/// Continue a cache hit whose next slice is missing (proxy/sliced_body.zig), if that is this miss.
pub fn tryResumeHit(miss: *Miss) bool {
    if (!miss.hasClient()) return false;
    const cursor = &(miss.exchange.?.source.walk orelse return false).cursor;
    begin(
        miss,
        cursor.manifest,
        null,
        &.{.{ .framing = "", .span = .{ .offset = cursor.at, .length = cursor.end - cursor.at } }},
    );
    return true;
}

fn begin(miss: *Miss, manifest: *Object, head: ?*Command, parts: []const Part) void {
    const loop = miss.loop();
    const transfer = miss.arena.allocator().create(Transfer) catch
        @panic("out of memory starting a sliced response");
    loop.slab.pin(manifest);
    transfer.* = .{
        .miss = miss,
        .file = .{ .loop = loop, .manifest = manifest, .layout = Layout.of(manifest).? },
        .head = head,
        .budget_bytes = miss.snapshot.settings.policy.object_bytes_max,
        .started_ms = loop.now_ms,
        .used_ms = loop.now_ms,
    };
    miss.slices.transfer = transfer;
    miss.dequeue();
    miss.stage = .slicing;
    background.finish(miss);
    miss.releaseLock(.retry_lookup);
    miss.stopUsingCache();
    const url = miss.event.event.hash[0];
    miss.lock_key, miss.may_collapse, miss.is_conditional = .{
        .{ .url = url, .collapse = url },
        true,
        false,
    };
    miss.admission.is_continuation = true;
    miss.setTimer(0);
    transfer.parts = miss.arena.allocator().dupe(Part, parts) catch {
        return transfer.abort("out-of-memory");
    };
    origin_request.keepRequest(miss) catch transfer.abort("out-of-memory");
}

/// Drop a file, and treat the response to a request for its slices as that of an ordinary miss.
pub fn replace(miss: *Miss, scratch: *Scratch, file: File) Error!void {
    retire(miss, file, .changed);
    miss.slices.reset();
    miss.forward, miss.reason = .{ .partial, "partial" };
    try origin_response.storeOrPass(miss, scratch);
}

/// Start a request over, because the version that it was about to send is gone.
pub fn restart(miss: *Miss) void {
    miss.slices.restart_count += 1;
    miss.slices.reset();
    miss.endFetch();
    miss.stopUsingCache();
    miss.attempts = null;
    miss.stage = .preparing;
    miss.setTimer(0);
}

/// Slices are requested anonymously. If the origin rejects that and the client has a login, start
/// the request over without slicing and return true. The file stays in the cache.
pub fn tryRestartWithLogin(miss: *Miss, status: u16) bool {
    const request = &miss.snapshot.request;
    if (status >= 500 or !(request.has_session_cookie or request.has(.authorization))) return false;
    if (miss.slices.restart_count >= restarts_max) return false;
    restart(miss);
    miss.slices.restart_count = restarts_max;
    return true;
}

/// Continue the transfers that a slice lock has woken. Call once per iteration.
pub fn resumeWaiting(context: *Context) void {
    var next: ?*std.DoublyLinkedList.Node = context.slice_waiting.first orelse return;
    const wake_count = context.worker.loop.shared.slice_locks.wake_count.load(.seq_cst);
    if (wake_count == context.seen_slice_wake_count) return;
    context.seen_slice_wake_count = wake_count;
    while (next) |node| : (next = node.next) {
        const miss: *Miss = @alignCast(@fieldParentPtr("in_queue", node));
        if (miss.slices.transfer.?.isWoken()) miss.setTimer(0);
    }
}
