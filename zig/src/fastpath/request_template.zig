//! Request templates: Python's cached decision on how to forward requests with one signature.
//!
//! A request signature is the host, the method and the header names in order. This file computes it
//! and writes the origin request from the template. neuro/fastpath/request_templates.py chooses the
//! origin and the action for each header.

const std = @import("std");
const sys = @import("../sys.zig");
const scan = @import("../http/char_scan.zig");
const date = @import("../http/date.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const entity_tag = @import("../http/caching/entity_tag.zig");
const variant = @import("../proxy/variant.zig");
const fast_miss = @import("miss_context.zig");
const Fallback = fast_miss.Fallback;
const FastMiss = fast_miss.FastMiss;
const Lines = @import("../http/response_parser.zig").Lines;
const Object = @import("../arena/object_layout.zig").Object;
const Origin = @import("../upstream/origin_limits_and_counters.zig").Origin;
const Reader = @import("../shared/binary_reader.zig").Reader;
const Request = @import("../http/request_semantics.zig").Request;
const Text = @import("../proxy/head_writer.zig").Text;

/// Browsers send about 20 headers. The cost of an upcall grows with their number.
const header_count_max = 48;

/// Cookies with this prefix are never forwarded to an origin.
const internal_cookie_prefix = @import("../http/proxying/forwarding.zig").own_cookie_prefix;

/// What to do with one request header.
const Action = enum(u8) {
    keep = 'k',
    drop = 'd',
    /// Send Accept-Encoding normalized as in a variant key.
    codings = 'e',
    /// Replace a feed reader's Accept with the canonical value.
    reader = 'a',
    /// A conditional header, dropped if the cache needs the full response or is revalidating.
    condition = 'c',
    cookie = 'o',
};

pub const RequestTemplate = struct {
    origin: *Origin,
    /// Host header for the origin; empty to use the client's.
    host: []const u8,
    cdn_id: []const u8,
    /// Header lines appended to every request.
    last_lines: []const u8,
    /// One `Action` per request header.
    actions: []const u8,
    kind: []const u8,
    /// Comma-separated headers whose values must be equal for requests to be collapsed.
    collapse_names: []const u8,
    /// Metadata suffix of any ordinary response stored under the site's current rules.
    meta_end: []const u8,
    /// Comma-separated cluster nodes, this one first; empty on a single node.
    nodes: []const u8,

    fn read(bytes: []const u8) Fallback!RequestTemplate {
        var reader = Reader{ .bytes = bytes };
        var self: RequestTemplate = undefined;
        self.origin = @ptrFromInt(try reader.wide());
        inline for (@typeInfo(RequestTemplate).@"struct".field_names[1..]) |name| @field(self, name) = try reader.text();
        return self;
    }
};

/// Return the template for a request, or null if the miss has to wait for Python.
pub fn find(miss: *FastMiss, request: *const Request) Fallback!?RequestTemplate {
    if (request.head.headers.len > header_count_max) return error.Unsupported;
    // The century of an obsolete date format depends on the clock, which Python reads more
    // precisely.
    if (request.has(.if_modified_since) and request.value(.if_modified_since).len != date.imf_length) return error.Unsupported;
    var upcall = try miss.beginUpcall('r');
    const traits = [_]bool{
        request.scheme == .https,
        miss.exchange.is_relayed,
        request.has_session_cookie,
        request.hasBody(),
        std.mem.endsWith(u8, miss.primaryKey(), implicit_vary.key_suffix),
    };
    for (traits) |is_so| try upcall.put(if (is_so) "1" else "0");
    try upcall.putAll(&.{ request.head.method, " ", request.authority.slice(), "\n" });
    for (request.head.headers) |header| {
        const name = header.name(request.head.bytes);
        // Connection lists other headers, so its value is part of the signature.
        const value = if (scan.equalsIgnoringCase(name, "connection")) header.value(request.head.bytes) else "";
        try upcall.putAll(&.{ name, ":", value, "\n" });
    }
    const template = try RequestTemplate.read(try miss.lookUpTemplate(upcall.written()) orelse return null);
    return if (template.actions.len == request.head.headers.len) template else error.Invalid;
}

/// Parts of the origin request that do not come from the client's headers.
pub const OriginRequest = struct {
    target: []const u8,
    keeps_conditions: bool,
    stale: ?*const Object = null,
    /// Accept-Encoding of the variant being revalidated, which replaces the client's.
    codings: ?[]const u8 = null,
};

/// Write the origin request head. Mirrors `Forwarder` in neuro/proxy/forwarded_message_builder.py for the cases that
/// a template allows.
pub fn writeHead(miss: *const FastMiss, request: *const Request, template: *const RequestTemplate, origin_request: OriginRequest, out: *Text) Fallback!void {
    const authority = request.authority.slice();
    const compresses = miss.site.codings.len > 0;
    var scratch: [variant.value_bytes_max]u8 = undefined;
    const codings = origin_request.codings orelse try variant.normalValue(request, miss.site.codings, "accept-encoding", &scratch);
    try out.putAll(&.{ request.head.method, " ", origin_request.target, " HTTP/1.1\r\n" });
    try out.putLine("Host", if (template.host.len > 0) template.host else authority);
    for (request.head.headers, template.actions) |header, action| {
        const name = header.name(request.head.bytes);
        const value = header.value(request.head.bytes);
        switch (std.enums.fromInt(Action, action) orelse return error.Invalid) {
            .drop => {},
            .keep => try out.putLine(name, value),
            .condition => if (origin_request.keeps_conditions) try out.putLine(name, value),
            .cookie => if (std.mem.indexOf(u8, value, internal_cookie_prefix) == null) try out.putLine(name, value) else return error.Unsupported,
            .codings => if (!compresses) try out.putLine("Accept-Encoding", if (codings.?.len > 0) codings.? else "identity"),
            .reader => try putAccept(request, name, value, out),
        }
    }
    try out.putAll(&.{ if (request.head.minor_version == 0) "Via: 1.0 " else "Via: 1.1 ", template.cdn_id, "\r\n" });
    try out.putLine("CDN-Loop", template.cdn_id);
    var address: [sys.address_text_bytes]u8 = undefined;
    const event = &miss.blob.?.event;
    try out.putLine("X-Forwarded-For", sys.writeAddress(event.client_family, &event.client_address, &address));
    try out.putLine("X-Forwarded-Host", authority);
    try out.putLine("X-Forwarded-Proto", @tagName(request.scheme));
    if (compresses) if (codings) |coding| try out.putLine("Accept-Encoding", coding);
    if (origin_request.stale) |stale| try putValidators(stale, out);
    try out.put(template.last_lines);
    if (hasContent(request)) {
        try out.put("Content-Length: ");
        try out.putNumber(miss.upload.items.len);
        try out.put("\r\n");
    }
    try out.put("\r\n");
}

/// Whether the method requires Content-Length even with an empty body.
pub fn hasContent(request: *const Request) bool {
    for ([_][]const u8{ "POST", "PUT", "PATCH" }) |method| if (std.mem.eql(u8, request.head.method, method)) return true;
    return false;
}

fn putAccept(request: *const Request, name: []const u8, value: []const u8, out: *Text) Fallback!void {
    var scratch: [variant.value_bytes_max]u8 = undefined;
    // This already replaces the value of a feed reader.
    const normal = (try variant.normalValue(request, &.{}, "accept", &scratch)).?;
    if (implicit_vary.feedReaderAccept(normal)) |readers| try out.putLine("Accept", readers) else try out.putLine(name, value);
}

/// Write conditional headers (RFC 9111 section 4.3.1). An ETag with a coding suffix falls back to
/// Python, which sends both forms.
fn putValidators(stale: *const Object, out: *Text) Fallback!void {
    const etag = stale.etag();
    if (etag.len > 0 and entity_tag.hasCodingSuffix(etag)) return error.Unsupported;
    if (etag.len > 0) try out.putLine("If-None-Match", etag);
    const modified = Lines.find(stale.headers(), "last-modified") orelse return;
    if (stale.lastModified() == 0) return error.Unsupported;
    try out.putLine("If-Modified-Since", modified.value);
}
