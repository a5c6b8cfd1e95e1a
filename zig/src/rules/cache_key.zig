//! Cache keys: the parts of a request that select a cached response.
//!
//! The key of a site request is its target URI: scheme, `://`, authority and origin-form target. It
//! is kept byte for byte, except that dot segments are removed and the site's query rules drop or
//! sort parameters. Implicit Vary appends a suffix (implicit_vary.zig).
//!
//! Cookies and the device class are not part of that text. They become request headers that the
//! site's responses vary by, so that the rules of Vary find, bound and invalidate the variants.

const std = @import("std");
const parameters = @import("conditions/parameters.zig");
const http_headers = @import("../http/headers.zig");
const image_variant = @import("image_variant.zig");
const wildcard = @import("wildcard.zig");
const Header = @import("../http/request_parser.zig").Header;
const Pattern = wildcard.Pattern;
const Request = @import("../http/request_semantics.zig").Request;
const Scratch = @import("../http/scratch.zig").Scratch;
const Sha256 = std.crypto.hash.sha2.Sha256;
const Writer = std.Io.Writer;

/// A query with more parameters is left unchanged, which keeps sorting cheap.
const parameter_count_max = 128;
/// If more cookies match a pattern, their order is part of the key.
const sorted_cookie_count_max = 64;
const cookie_header_prefix = "x-neurocache-cookie-";
const device_header = "X-Device-Class";
/// Only this prefix decides the device class. In-app browsers send up to about 400 bytes.
const user_agent_bytes_max = 1024;

/// The set of the derived headers that carry keyed cookies. No client or origin has a use for them.
pub const cookie_headers = struct {
    pub fn has(name: []const u8) bool {
        return std.ascii.startsWithIgnoreCase(name, cookie_header_prefix);
    }
};

pub const KeyRules = struct {
    /// Whether HTTP and HTTPS have separate keys.
    includes_scheme: bool = true,
    includes_query: bool = true,
    /// If not empty, the only parameters that are kept.
    allowed_parameters: []const parameters.DecodedPattern = &.{},
    denied_parameters: []const parameters.DecodedPattern = &.{},
    sorts_query: bool = false,
    /// Each keyed cookie, and the lowercase name of the header that carries its value.
    cookies: []const struct { name: Pattern, header: []const u8 } = &.{},
    includes_device: bool = false,
    /// Lowercase names of all headers that the site adds to the key, including the derived ones.
    selecting_names: []const []const u8 = &.{},
    images: image_variant.ImageRules = .{},

    /// Write the request's URL as it appears in the key.
    pub fn writeUrl(
        self: *const KeyRules,
        request: *const Request,
        out: *Writer,
    ) Writer.Error!void {
        const is_https = request.scheme == .https and self.includes_scheme;
        try out.writeAll(if (is_https) "https://" else "http://");
        try out.writeAll(request.authority.slice());
        try self.writeTarget(request.target, out);
    }

    /// Write a request target as it appears in the key.
    pub fn writeTarget(self: *const KeyRules, target: []const u8, out: *Writer) Writer.Error!void {
        const omits_width = self.images.widths.len > 0 and self.images.covers(target);
        const filters = omits_width or self.allowed_parameters.len + self.denied_parameters.len > 0;
        if (self.includes_query and !filters and !self.sorts_query) return out.writeAll(target);
        const mark = std.mem.indexOfScalar(u8, target, '?') orelse return out.writeAll(target);
        try out.writeAll(target[0..mark]);
        if (!self.includes_query) return;
        var kept: [parameter_count_max][]const u8 = undefined;
        var count: usize = 0;
        var parts = std.mem.tokenizeScalar(u8, target[mark + 1 ..], '&');
        while (parts.next()) |part| {
            const name = std.mem.sliceTo(part, '=');
            if (!self.keeps(name) or
                (omits_width and std.mem.eql(u8, name, image_variant.width_parameter)))
            {
                continue;
            }
            if (count == kept.len) return out.writeAll(target[mark..]);
            kept[count] = part;
            count += 1;
        }
        if (self.sorts_query) std.mem.sort([]const u8, kept[0..count], {}, hasLesserName);
        for (kept[0..count], 0..) |part, index| {
            try out.writeByte(if (index == 0) '?' else '&');
            try out.writeAll(part);
        }
    }

    fn keeps(self: *const KeyRules, sent_name: []const u8) bool {
        var buffer: parameters.NameBuffer = undefined;
        const name = parameters.decodeForm(sent_name, &buffer);
        for (self.denied_parameters) |pattern| {
            if (pattern.matches(name)) return false;
        }
        for (self.allowed_parameters) |pattern| {
            if (pattern.matches(name)) return true;
        }
        return self.allowed_parameters.len == 0;
    }

    /// Whether a Vary marker with these comma-separated names selects by what the key requires.
    /// One that was stored before a reload may not.
    pub fn isSelectedBy(self: *const KeyRules, names: []const u8) bool {
        required: for (self.selecting_names) |wanted| {
            var listed = std.mem.splitScalar(u8, names, ',');
            while (listed.next()) |name| {
                if (std.mem.eql(u8, name, wanted)) continue :required;
            }
            return false;
        }
        var listed = std.mem.splitScalar(u8, names, ',');
        while (listed.next()) |name| {
            if (std.mem.startsWith(u8, name, cookie_header_prefix)) {
                for (self.cookies) |cookie| {
                    if (std.mem.eql(u8, name, cookie.header)) break;
                } else {
                    return false;
                }
            }
        }
        return true;
    }

    /// Whether the request has a cookie that is part of the key.
    pub fn hasKeyedCookie(self: *const KeyRules, request: *const Request) bool {
        for (self.cookies) |keyed| {
            var value = Writer.Discarding.init(&.{});
            writeCookies(request.values(.cookie), keyed.name, &value.writer) catch unreachable;
            if (value.fullCount() > 0) return true;
        }
        return false;
    }

    pub fn hasDerivedHeaders(self: *const KeyRules) bool {
        return self.cookies.len > 0 or self.includes_device;
    }

    /// Make `copy` the request with the derived headers, and without any that the client forged.
    /// `copy` keeps its head in `bytes` and `table`.
    pub fn addDerivedHeaders(
        self: *const KeyRules,
        request: *const Request,
        copy: *Request,
        bytes: []u8,
        table: []Header,
    ) Writer.Error!void {
        if (table.len < request.head.headers.len + self.cookies.len + 1) return error.WriteFailed;
        var out = Writer.fixed(bytes);
        try out.writeAll(request.head.bytes);
        var headers = std.ArrayList(Header).initBuffer(table);
        for (request.head.headers) |header| {
            const name = header.name(request.head.bytes);
            const is_device = self.includes_device and std.ascii.eqlIgnoreCase(name, device_header);
            if (!is_device and !cookie_headers.has(name)) headers.appendAssumeCapacity(header);
        }
        for (self.cookies) |cookie| {
            const start = out.end;
            try out.writeAll(cookie.header);
            try writeCookies(request.values(.cookie), cookie.name, &out);
            if (out.end > start + cookie.header.len) {
                headers.appendAssumeCapacity(headerAt(start, cookie.header.len, out.end));
            }
        }
        if (self.includes_device) {
            const start = out.end;
            try out.writeAll(device_header);
            const user_agent = if (request.has(.user_agent)) request.value(.user_agent) else "";
            try out.writeAll(deviceClass(user_agent));
            headers.appendAssumeCapacity(headerAt(start, device_header.len, out.end));
        }
        copy.* = request.*;
        copy.head.bytes = out.buffered();
        copy.head.headers = headers.items;
        copy.indexHeaders();
    }

    /// Like `addDerivedHeaders`, for a list of headers.
    pub fn withDerivedHeaders(
        self: *const KeyRules,
        scratch: *Scratch,
        request: http_headers.Headers,
    ) Scratch.Error!http_headers.Headers {
        var genuine = try request.without(scratch, .{cookie_headers});
        var derived: std.ArrayList(http_headers.Header) = .empty;
        for (self.cookies) |cookie| {
            var value = Writer.Allocating.init(scratch.fixed.allocator());
            writeCookies(request.values("cookie"), cookie.name, &value.writer) catch {
                return error.OutOfMemory;
            };
            if (value.written().len > 0) {
                try scratch.append(&derived, .{ .name = cookie.header, .value = value.written() });
            }
        }
        if (self.includes_device) {
            genuine = try genuine.without(scratch, .{http_headers.staticNames(&.{device_header})});
            try scratch.append(&derived, .{
                .name = device_header,
                .value = deviceClass(request.first("user-agent") orelse ""),
            });
        }
        return genuine.extend(scratch, derived.items);
    }
};

fn headerAt(start: usize, name_length: usize, end: usize) Header {
    const value_start = start + name_length;
    return .{
        .name_offset = @intCast(start),
        .name_length = @intCast(name_length),
        .value_offset = @intCast(value_start),
        .value_length = @intCast(end - value_start),
    };
}

/// Names of one variable, such as `a[1]` and `%61[0]`, are equal, so that they keep their order.
fn hasLesserName(_: void, left: []const u8, right: []const u8) bool {
    var buffers: [2]parameters.NameBuffer = undefined;
    return std.mem.lessThan(
        u8,
        parameters.canonicalName(.query, std.mem.sliceTo(left, '='), &buffers[0]),
        parameters.canonicalName(.query, std.mem.sliceTo(right, '='), &buffers[1]),
    );
}

/// Write the value of the derived header for the cookies `name`. `lines` iterates over Cookie
/// values.
fn writeCookies(lines: anytype, name: Pattern, out: *Writer) Writer.Error!void {
    if (name.isLiteral()) return writeCookieValues(lines, name, out);
    return writeCookieDigest(lines, name, out);
}

/// Write the values in hexadecimal, so that no normalization of header values makes two equal.
fn writeCookieValues(lines: anytype, name: Pattern, out: *Writer) Writer.Error!void {
    var separator: u8 = 'v';
    var cookies = parameters.cookiesIn(lines);
    while (cookies.next()) |cookie| {
        if (name.matches(.exact, cookie.name)) {
            try out.print("{c}{x}", .{ separator, cookie.value });
            separator = '-';
        } else if (parameters.containsCookie(name, cookie)) {
            // Only some origins read this as the keyed cookie, so it needs a variant of its own.
            try out.print("{c}x{x}", .{ separator, cookie.text });
            separator = '-';
        }
    }
}

/// Write a digest of the names and values, because any number of cookies may match a pattern.
fn writeCookieDigest(lines: anytype, name: Pattern, out: *Writer) Writer.Error!void {
    var hash = Sha256.init(.{});
    var total: usize = 0;
    var cookies = parameters.cookiesIn(lines);
    while (true) {
        var storage: [sorted_cookie_count_max]parameters.NameValue = undefined;
        var batch = std.ArrayList(parameters.NameValue).initBuffer(&storage);
        while (batch.items.len < storage.len) {
            const cookie = cookies.next() orelse break;
            if (parameters.containsCookie(name, cookie)) batch.appendAssumeCapacity(cookie);
        }
        if (batch.items.len == 0) break;
        std.sort.insertion(parameters.NameValue, batch.items, {}, isCookieBefore);
        for (batch.items) |cookie| {
            for ([_][]const u8{
                if (total == 0) "" else ";",
                cookie.name,
                "=",
                cookie.value,
            }) |part| {
                hash.update(part);
            }
            total += 1;
        }
    }
    if (total > 0) try out.print("v{x}", .{&hash.finalResult()});
}

fn isCookieBefore(_: void, left: parameters.NameValue, right: parameters.NameValue) bool {
    return std.mem.order(u8, left.name, right.name) == .lt;
}

/// Return `desktop`, `mobile` or `tablet`.
pub fn deviceClass(user_agent: []const u8) []const u8 {
    const text = user_agent[0..@min(user_agent.len, user_agent_bytes_max)];
    // Android tablets differ from phones by not saying "Mobile" afterwards.
    const after_mobile = text[std.mem.lastIndexOf(u8, text, "Mobile") orelse 0 ..];
    if (containsAny(text, &.{ "iPad", "Tablet", "PlayBook", "Kindle" }) or
        containsAny(after_mobile, &.{ "Silk", "Android" }))
    {
        return "tablet";
    }
    const mobile_markers = &.{
        "Mobi",
        "iPhone",
        "iPod",
        "Windows Phone",
        "BlackBerry",
        "Opera Mini",
    };
    if (containsAny(text, mobile_markers)) {
        return "mobile";
    }
    return "desktop";
}

fn containsAny(text: []const u8, words: []const []const u8) bool {
    for (words) |word| {
        if ((Pattern{ .parts = &.{ "", word, "" } }).matches(.exact, text)) return true;
    }
    return false;
}

fn expectTarget(rules: KeyRules, target: []const u8, expected: []const u8) !void {
    var buffer: [256]u8 = undefined;
    var out = Writer.fixed(&buffer);
    try rules.writeTarget(target, &out);
    try std.testing.expectEqualStrings(expected, out.buffered());
}

test "query rules choose and sort whole parameters" {
    try expectTarget(.{}, "/a?b=&&a", "/a?b=&&a");
    try expectTarget(.{ .includes_query = false }, "/a?b=1", "/a");
    const ignoring = KeyRules{ .denied_parameters = &.{
        .{ .pattern = .{ .parts = &.{ "utm_", "" } } },
        .{ .pattern = .{ .parts = &.{"gclid"} } },
    } };
    try expectTarget(ignoring, "/a?utm_x=1;b=2&c=3&gclid=&gclidx=1&utm_", "/a?c=3&gclidx=1");
    try expectTarget(ignoring, "/a?utm_x=1", "/a");
    try expectTarget(ignoring, "/a?%75tm_x=1", "/a");
    try expectTarget(.{ .sorts_query = true }, "/?b=2&a=2&b=1&a=1&", "/?a=2&a=1&b=2&b=1");
    const allowing = KeyRules{
        .allowed_parameters = &.{.{ .pattern = .{ .parts = &.{ "id", "" } } }},
        .denied_parameters = &.{.{ .pattern = .{ .parts = &.{"idx"} } }},
    };
    try expectTarget(allowing, "/?id=1&idx=2&ido=3&x=4", "/?id=1&ido=3");
}
