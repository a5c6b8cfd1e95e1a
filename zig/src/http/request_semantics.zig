//! Interprets a parsed request head (RFC 9110, RFC 9112 section 6).
//!
//! It validates the request, determines body framing and keep-alive, normalizes the authority and
//! target, and indexes the headers that the hit path needs. This happens once, so the engine and
//! Python always agree. It does no I/O or allocation.

const std = @import("std");
const char_scan = @import("char_scan.zig");
const http_authority = @import("authority.zig");
const request_parser = @import("request_parser.zig");
const item_count_limits = @import("item_count_limits.zig");
const upgrade = @import("proxying/upgrade.zig");

pub const Header = request_parser.Header;
pub const Head = request_parser.Head;
pub const length_unknown = std.math.maxInt(u64);

pub const Method = enum { get, head, options, other };

/// The scheme that the client used, which may differ from that of the last hop. Mirrors
/// `NC_SCHEME_*`.
pub const Scheme = enum(u8) { http = 0, https = 1 };

/// Headers that are indexed, so that a hit need not search for them.
pub const Known = enum(u8) {
    host,
    content_length,
    transfer_encoding,
    connection,
    expect,
    upgrade,
    authorization,
    range,
    if_range,
    if_none_match,
    if_modified_since,
    if_match,
    if_unmodified_since,
    cookie,
    cache_control,
    pragma,
    origin,
    referer,
    user_agent,
    accept,
    content_type,
    x_requested_with,
    cdn_loop,
    sec_fetch_dest,
    navigation_preload,
    /// Any of the headers with which browsers mark a prefetch.
    purpose,
    /// Any of the headers that reverse proxies commonly add.
    proxy,

    pub const count = @typeInfo(Known).@"enum".field_names.len;
};

const absent = std.math.maxInt(u16);

pub const Request = struct {
    head: Head = undefined,
    method: Method = .other,
    /// Origin-form, or "*". proxy/phases.zig removes its dot segments before any rule sees it.
    target: []const u8 = "",
    authority: http_authority.Authority = .{},
    /// Set by proxy/client_identity.zig, which also corrects the authority.
    scheme: Scheme = .http,
    /// Whether the request is for the object API. Set by proxy/phases.zig once the host is known.
    is_object_api: bool = false,
    /// `NC_LENGTH_UNKNOWN` for a chunked body.
    content_length: u64 = 0,
    is_chunked: bool = false,
    keep_alive: bool = false,
    expects_continue: bool = false,
    /// Whether the client requests an upgrade that is forwarded; see proxying/upgrade.zig. Any
    /// other is ignored, as RFC 9110 section 7.8 allows.
    is_upgrade: bool = false,
    /// Whether the request has a session cookie. Set by proxy/phases.zig once the site is known.
    has_session_cookie: bool = false,
    /// A hash of the choices in its consent cookies (rules/origin/consent.zig), or 0. Set likewise.
    consent: u64 = 0,
    /// `Host.owner` of the site. Set by proxy/phases.zig for hits; a miss uses `Input.owner`.
    owner: u32 = 0,
    /// Whether a peer has redirected the client to this node; see rules/peer_redirect.zig.
    was_redirected: bool = false,
    /// The request's part in an image preload of the node; see proxy/prediction/image_preloads.zig.
    image_preload: enum { none, prefixed, redirected } = .none,
    first: [Known.count]u16 = @splat(absent),
    occurrences: [Known.count]u16 = @splat(0),

    pub fn hasBody(self: *const Request) bool {
        return self.content_length != 0;
    }

    pub fn has(self: *const Request, known: Known) bool {
        return self.occurrences[@backingInt(known)] != 0;
    }

    pub fn isRepeated(self: *const Request, known: Known) bool {
        return self.occurrences[@backingInt(known)] > 1;
    }

    /// Return the first value of a header, which must be present.
    pub fn value(self: *const Request, known: Known) []const u8 {
        return self.head.headers[self.first[@backingInt(known)]].value(self.head.bytes);
    }

    /// Whether a header with this lowercase name is present. The name need not be one of `Known`.
    pub fn hasNamed(self: *const Request, name: []const u8) bool {
        return self.valueNamed(name) != null;
    }

    /// Return the first value of the header with this lowercase name, if there is one.
    pub fn valueNamed(self: *const Request, name: []const u8) ?[]const u8 {
        const bytes = self.head.bytes;
        for (self.head.headers) |header| {
            if (char_scan.equalsIgnoringCase(header.name(bytes), name)) return header.value(bytes);
        }
        return null;
    }

    /// Whether `Sec-Fetch-Dest` has this value.
    pub fn hasDestination(self: *const Request, destination: []const u8) bool {
        return self.has(.sec_fetch_dest) and
            std.mem.eql(u8, self.value(.sec_fetch_dest), destination);
    }

    /// Remove the headers in the set `names` from the table. Their bytes stay in `head.bytes`.
    pub fn remove(self: *Request, names: anytype) void {
        var count: usize = 0;
        for (self.head.headers) |header| {
            self.head.headers[count] = header;
            count += @intFromBool(!names.has(header.name(self.head.bytes)));
        }
        if (count == self.head.headers.len) return;
        self.head.headers.len = count;
        self.indexHeaders();
    }

    /// Find the known headers in `head`.
    pub fn indexHeaders(self: *Request) void {
        self.first = @splat(absent);
        self.occurrences = @splat(0);
        for (self.head.headers, 0..) |header, index| {
            const known = classify(header.name(self.head.bytes)) orelse continue;
            const slot = @backingInt(known);
            if (self.occurrences[slot] == 0) self.first[slot] = @intCast(index);
            self.occurrences[slot] += 1;
        }
    }

    /// Iterate over all values of a header in the order received.
    pub fn values(self: *const Request, known: Known) ValueIterator {
        const slot = @backingInt(known);
        return .{
            .request = self,
            .known = known,
            .at = self.first[slot],
            .left = self.occurrences[slot],
        };
    }
};

pub const ValueIterator = struct {
    request: *const Request,
    known: Known,
    at: usize,
    left: u16,

    pub fn next(self: *ValueIterator) ?[]const u8 {
        const head = &self.request.head;
        const first = self.request.first[@backingInt(self.known)];
        while (self.left > 0) {
            const header = head.headers[self.at];
            const is_named = self.at == first or classify(header.name(head.bytes)) == self.known;
            self.at += 1;
            if (!is_named) continue;
            self.left -= 1;
            return header.value(head.bytes);
        }
        return null;
    }
};

pub fn classify(name: []const u8) ?Known {
    // Switch on length first, which rules out most browser headers without comparing bytes.
    const candidates: []const struct { []const u8, Known } = switch (name.len) {
        3 => &.{.{ "via", .proxy }},
        4 => &.{.{ "host", .host }},
        5 => &.{ .{ "range", .range }, .{ "x-moz", .purpose } },
        6 => &.{
            .{ "accept", .accept }, .{ "cookie", .cookie }, .{ "origin", .origin },
            .{ "expect", .expect }, .{ "pragma", .pragma },
        },
        7 => &.{ .{ "upgrade", .upgrade }, .{ "referer", .referer }, .{ "purpose", .purpose } },
        8 => &.{
            .{ "if-range", .if_range },
            .{ "if-match", .if_match },
            .{ "cdn-loop", .cdn_loop },
        },
        9 => &.{ .{ "x-purpose", .purpose }, .{ "forwarded", .proxy }, .{ "x-real-ip", .proxy } },
        10 => &.{ .{ "connection", .connection }, .{ "user-agent", .user_agent } },
        11 => &.{.{ "sec-purpose", .purpose }},
        12 => &.{.{ "content-type", .content_type }},
        13 => &.{
            .{ "if-none-match", .if_none_match },
            .{ "cache-control", .cache_control },
            .{ "authorization", .authorization },
        },
        14 => &.{ .{ "content-length", .content_length }, .{ "sec-fetch-dest", .sec_fetch_dest } },
        15 => &.{.{ "x-forwarded-for", .proxy }},
        16 => &.{ .{ "x-requested-with", .x_requested_with }, .{ "x-forwarded-host", .proxy } },
        17 => &.{
            .{ "transfer-encoding", .transfer_encoding },
            .{ "if-modified-since", .if_modified_since },
            .{ "x-forwarded-proto", .proxy },
        },
        19 => &.{.{ "if-unmodified-since", .if_unmodified_since }},
        33 => &.{.{ "service-worker-navigation-preload", .navigation_preload }},
        else => return null,
    };
    for (candidates) |candidate| {
        if (char_scan.equalsIgnoringCase(name, candidate[0])) return candidate[1];
    }
    return null;
}

/// Fill in `request` from `request.head`. Returns 0, or the HTTP status to send before closing the
/// connection.
pub fn interpret(request: *Request) u16 {
    const head = request.head;
    request.indexHeaders();
    request.image_preload = .none;
    request.method = methodOf(head.method);
    // Check framing first, so that nothing else is read from a request with an ambiguous body
    // length.
    const framing = interpretFraming(request);
    if (framing != 0) return framing;
    const excess = item_count_limits.check(&head);
    if (excess != 0) return excess;
    const routing = interpretTarget(request);
    if (routing != 0) return routing;
    interpretPersistence(request);
    request.expects_continue = false;
    if (request.has(.expect)) {
        if (request.isRepeated(.expect)) return 417;
        if (!char_scan.equalsIgnoringCase(request.value(.expect), "100-continue")) return 417;
        request.expects_continue = head.minor_version == 1 and request.hasBody();
    }
    return 0;
}

pub fn methodOf(method: []const u8) Method {
    if (std.mem.eql(u8, method, "GET")) return .get;
    if (std.mem.eql(u8, method, "HEAD")) return .head;
    if (std.mem.eql(u8, method, "OPTIONS")) return .options;
    return .other;
}

fn interpretFraming(request: *Request) u16 {
    request.content_length = 0;
    request.is_chunked = false;
    if (request.has(.transfer_encoding)) {
        // RFC 9112 section 6.1: with Content-Length or in HTTP/1.0, Transfer-Encoding is an attack
        // or an error.
        if (request.has(.content_length) or request.head.minor_version == 0) return 400;
        if (request.isRepeated(.transfer_encoding)) return 400;
        const coding = request.value(.transfer_encoding);
        if (!char_scan.equalsIgnoringCase(coding, "chunked")) {
            var list = char_scan.TokenList{ .rest = coding };
            while (list.next()) |element| {
                if (char_scan.equalsIgnoringCase(element, "chunked")) return 400;
            }
            return if (coding.len == 0) 400 else 501;
        }
        request.is_chunked = true;
        request.content_length = length_unknown;
    } else if (request.has(.content_length)) {
        if (request.isRepeated(.content_length)) return 400;
        request.content_length = char_scan.parseDecimal(request.value(.content_length)) orelse {
            return 400;
        };
    }
    return 0;
}

fn interpretTarget(request: *Request) u16 {
    const head = request.head;
    request.authority.length = 0;
    if (std.mem.eql(u8, head.method, "CONNECT")) return 501;
    if (request.isRepeated(.host)) return 400;
    if (request.has(.host)) {
        if (!http_authority.normalize(request.value(.host), &request.authority)) return 400;
    } else if (head.minor_version == 1) {
        return 400;
    }
    if (std.mem.eql(u8, head.target, "*")) {
        if (request.method != .options) return 400;
        request.target = head.target;
        return 0;
    }
    const target = http_authority.splitTarget(head.target) orelse return 400;
    request.target = target.path;
    if (target.authority) |text| {
        var named = http_authority.Authority{};
        if (!http_authority.normalize(text, &named)) return 400;
        // Override a conflicting Host (RFC 9112 section 3.2.2) in place, so that later readers
        // agree.
        if (request.has(.host) and !std.mem.eql(u8, named.slice(), request.authority.slice())) {
            const header = &head.headers[request.first[@backingInt(Known.host)]];
            header.value_offset = @intCast(@intFromPtr(text.ptr) - @intFromPtr(head.bytes.ptr));
            header.value_length = @intCast(text.len);
        }
        request.authority = named;
        if (request.target.len == 0) {
            request.target = if (request.method == .options) "*" else "/";
        }
    }
    return 0;
}

fn interpretPersistence(request: *Request) void {
    var has_connection_close = false;
    var has_keep_alive = false;
    var has_upgrade = false;
    if (request.has(.connection)) {
        var lines = request.values(.connection);
        while (lines.next()) |line| {
            var list = char_scan.TokenList{ .rest = line };
            while (list.next()) |option| {
                if (char_scan.equalsIgnoringCase(option, "close")) has_connection_close = true;
                if (char_scan.equalsIgnoringCase(option, "keep-alive")) has_keep_alive = true;
                if (char_scan.equalsIgnoringCase(option, "upgrade")) has_upgrade = true;
            }
        }
    }
    // An origin may not read the body of a safe method, and would take it for the new protocol.
    request.is_upgrade = has_upgrade and
        request.head.minor_version == 1 and
        (!request.hasBody() or request.method == .other) and
        request.has(.upgrade) and
        !request.isRepeated(.upgrade) and
        upgrade.mayForward(request.value(.upgrade));
    // Bytes after an upgrade request may not be HTTP, so never parse them, whatever the response.
    request.keep_alive = !has_connection_close and !request.is_upgrade and
        (request.head.minor_version == 1 or has_keep_alive);
}
