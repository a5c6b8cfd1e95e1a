//! The way of a request to its origin: what Python says once for all requests that ask alike, and the head that follows.
//!
//! Owns: what "alike" is, which is the host, the method and the names of the fields in their order, and writing that head. Never:
//! which field may pass, or which origin is asked. The other half is neuro/fastpath/request_templates.py.

const std = @import("std");
const sys = @import("../sys.zig");
const scan = @import("../http/scan.zig");
const date = @import("../http/date.zig");
const asking = @import("../rules/implicit_vary.zig");
const variant = @import("../proxy/variant.zig");
const errand_of = @import("fast_miss.zig");
const Cloud = errand_of.Cloud;
const Errand = errand_of.Errand;
const Lines = @import("../http/response_parser.zig").Lines;
const Object = @import("../arena/object.zig").Object;
const Origin = @import("../upstream/origin.zig").Origin;
const Reader = @import("../shared/packed_reader.zig").Reader;
const Request = @import("../http/request.zig").Request;
const Text = @import("../proxy/head_writer.zig").Text;

/// Browsers send about twenty. What a question costs Python grows with them.
const field_count_max = 48;

/// No origin gets a cookie whose name begins so.
const own_cookies = "neurocache_";

/// What becomes of a line of the request.
const Action = enum(u8) {
    keep = 'k',
    drop = 'd',
    /// Accept-Encoding, as the key of a variant sees it.
    codings = 'e',
    /// Accept of a feed reader, as all of them send it.
    reader = 'a',
    /// Left out where the whole response is wanted, or another question is put.
    condition = 'c',
    cookie = 'o',
};

pub const Route = struct {
    origin: *Origin,
    /// Empty: the client's.
    host: []const u8,
    cdn_id: []const u8,
    /// Lines that end every request.
    last_lines: []const u8,
    /// One for each line.
    actions: []const u8,
    kind: []const u8,
    /// Joined by commas: the fields whose values requests share that may wait for one answer.
    flight_names: []const u8,
    /// With this ends the meta of whatever is plain, and was stored under the site's present rules.
    meta_end: []const u8,
    /// Joined by commas, this one first; empty: it is alone.
    nodes: []const u8,

    fn read(answer: []const u8) Cloud!Route {
        var reader = Reader{ .bytes = answer };
        var self: Route = undefined;
        self.origin = @ptrFromInt(try reader.wide());
        inline for (@typeInfo(Route).@"struct".field_names[1..]) |name| @field(self, name) = try reader.text();
        return self;
    }
};

/// Null: the errand waits for Python.
pub fn find(errand: *Errand, request: *const Request) Cloud!?Route {
    if (request.head.fields.len > field_count_max) return error.Unsure;
    // The century of an obsolete date depends on the clock, which Python reads more precisely.
    if (request.has(.if_modified_since) and request.value(.if_modified_since).len != date.imf_length) return error.Unsure;
    var question = try errand.beginQuestion('r');
    const traits = [_]bool{
        request.scheme == .https,
        errand.exchange.is_relayed,
        request.has_own_cookie,
        request.hasBody(),
        std.mem.endsWith(u8, errand.primaryKey(), asking.mark),
    };
    for (traits) |is_so| try question.put(if (is_so) "1" else "0");
    try question.putAll(&.{ request.head.method, " ", request.authority.slice(), "\n" });
    for (request.head.fields) |field| {
        const name = field.name(request.head.bytes);
        // It names other fields.
        const value = if (scan.equalsIgnoringCase(name, "connection")) field.value(request.head.bytes) else "";
        try question.putAll(&.{ name, ":", value, "\n" });
    }
    const route = try Route.read(try errand.recall(question.written()) orelse return null);
    return if (route.actions.len == request.head.fields.len) route else error.Invalid;
}

/// What the origin is asked beside the client's own lines.
pub const Question = struct {
    target: []const u8,
    keeps_conditions: bool,
    stale: ?*const Object = null,
    /// In the place of the client's: that of the copy which is renewed.
    codings: ?[]const u8 = null,
};

/// The twin of `Forwarder` in neuro/proxy/forward.py, for what a route allows.
pub fn writeHead(errand: *const Errand, request: *const Request, route: *const Route, question: Question, out: *Text) Cloud!void {
    const authority = request.authority.slice();
    const compresses = errand.site.codings.len > 0;
    var scratch: [variant.value_bytes_max]u8 = undefined;
    const codings = question.codings orelse try variant.normalValue(request, errand.site.codings, "accept-encoding", &scratch);
    try out.putAll(&.{ request.head.method, " ", question.target, " HTTP/1.1\r\n" });
    try out.putLine("Host", if (route.host.len > 0) route.host else authority);
    for (request.head.fields, route.actions) |field, action| {
        const name = field.name(request.head.bytes);
        const value = field.value(request.head.bytes);
        switch (std.enums.fromInt(Action, action) orelse return error.Invalid) {
            .drop => {},
            .keep => try out.putLine(name, value),
            .condition => if (question.keeps_conditions) try out.putLine(name, value),
            .cookie => if (std.mem.indexOf(u8, value, own_cookies) == null) try out.putLine(name, value) else return error.Unsure,
            .codings => if (!compresses) try out.putLine("Accept-Encoding", if (codings.?.len > 0) codings.? else "identity"),
            .reader => try putAccept(request, name, value, out),
        }
    }
    try out.putAll(&.{ if (request.head.minor_version == 0) "Via: 1.0 " else "Via: 1.1 ", route.cdn_id, "\r\n" });
    try out.putLine("CDN-Loop", route.cdn_id);
    var address: [sys.address_text_bytes]u8 = undefined;
    const event = &errand.blob.?.event;
    try out.putLine("X-Forwarded-For", sys.writeAddress(event.client_family, &event.client_address, &address));
    try out.putLine("X-Forwarded-Host", authority);
    try out.putLine("X-Forwarded-Proto", @tagName(request.scheme));
    if (compresses) if (codings) |coding| try out.putLine("Accept-Encoding", coding);
    if (question.stale) |stale| try putValidators(stale, out);
    try out.put(route.last_lines);
    if (hasContent(request)) {
        try out.put("Content-Length: ");
        try out.putNumber(errand.upload.items.len);
        try out.put("\r\n");
    }
    try out.put("\r\n");
}

/// Such a method tells a length also where there is no content.
pub fn hasContent(request: *const Request) bool {
    for ([_][]const u8{ "POST", "PUT", "PATCH" }) |method| if (std.mem.eql(u8, request.head.method, method)) return true;
    return false;
}

fn putAccept(request: *const Request, name: []const u8, value: []const u8, out: *Text) Cloud!void {
    var scratch: [variant.value_bytes_max]u8 = undefined;
    const joined = (try variant.joinValues(request, "accept", &scratch)).?;
    if (asking.findReaders(joined)) |readers| try out.putLine("Accept", readers) else try out.putLine(name, value);
}

/// RFC 9111 section 4.3.1. A tag with a coding in it is sent in two forms, by Python.
fn putValidators(stale: *const Object, out: *Text) Cloud!void {
    const etag = stale.etag();
    for ([_][]const u8{ "-gzip\"", "-br\"", "-zstd\"", "-deflate\"" }) |coding| {
        if (std.mem.endsWith(u8, etag, coding)) return error.Unsure;
    }
    if (etag.len > 0) try out.putLine("If-None-Match", etag);
    const modified = Lines.find(stale.fields(), "last-modified") orelse return;
    if (stale.lastModified() == 0) return error.Unsure;
    try out.putLine("If-Modified-Since", modified.value);
}
