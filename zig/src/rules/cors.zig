//! Cross-origin resource sharing. Source: the Fetch standard, section 3.2 (CORS protocol).

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const wildcard = @import("wildcard.zig");
const Pattern = wildcard.Pattern;
const Request = @import("../http/request_semantics.zig").Request;
const Writer = std.Io.Writer;

/// A scheme of 32 bytes, a host name of 253 bytes and a port.
const origin_bytes_max = 294;

/// The CORS headers of every response.
pub const Policy = struct {
    /// Empty if all origins are allowed.
    origins: []const Pattern,
    /// Header lines that follow Access-Control-Allow-Origin.
    lines: []const u8,

    /// Return the value of Access-Control-Allow-Origin; empty if the origin is not allowed.
    pub fn allowedOrigin(self: *const Policy, request: *const Request) []const u8 {
        if (self.origins.len == 0) return "*";
        if (!request.has(.origin) or request.isRepeated(.origin)) return "";
        const origin = request.value(.origin);
        if (origin.len > origin_bytes_max or !isSerializedOrigin(origin)) return "";
        // Safari writes the ID of an extension in upper case.
        return if (wildcard.matchesAny(self.origins, .ignored, origin)) origin else "";
    }
};

/// Whether `text` is only a scheme, a host and a numeric port, so that a `*` matches nothing else.
fn isSerializedOrigin(text: []const u8) bool {
    const authority = text[3 + (std.mem.indexOf(u8, text, "://") orelse return false) ..];
    const is_ipv6 = std.mem.startsWith(u8, authority, "[");
    const host = if (is_ipv6)
        authority[0 .. 1 + (std.mem.indexOfScalar(u8, authority, ']') orelse return false)]
    else
        std.mem.sliceTo(authority, ':');
    const marks = if (is_ipv6) "[:]" else ".-_";
    for (host) |byte| {
        if (!std.ascii.isAlphanumeric(byte) and std.mem.indexOfScalar(u8, marks, byte) == null) {
            return false;
        }
    }
    return host.len == authority.len or char_scan.parseDecimal(authority[host.len + 1 ..]) != null;
}

/// The methods or headers that a preflight response allows.
pub const Allowed = struct {
    /// Comma-separated names that are always listed.
    names: []const u8,
    /// Lowercase patterns. Browsers do not expand them, so the requested names that match are
    /// listed.
    patterns: []const Pattern,

    /// Write the header `name` for the names in the request header `requested`, unless it is empty.
    pub fn write(
        self: *const Allowed,
        out: *Writer,
        name: []const u8,
        request: *const Request,
        requested: []const u8,
    ) Writer.Error!void {
        const line_start = out.end;
        try out.print("{s}: ", .{name});
        const value_start = out.end;
        try out.writeAll(self.names);
        for (request.head.headers) |header| {
            if (!char_scan.equalsIgnoringCase(header.name(request.head.bytes), requested)) continue;
            var members = char_scan.TokenList{ .rest = header.value(request.head.bytes) };
            while (members.next()) |member| {
                if (!char_scan.isToken(member) or
                    !wildcard.matchesAny(self.patterns, .ignored, member))
                {
                    continue;
                }
                if (out.end > value_start) try out.writeAll(", ");
                try out.writeAll(member);
            }
        }
        if (out.end > value_start) try out.writeAll("\r\n") else out.end = line_start;
    }
};

pub fn isPreflight(request: *const Request) bool {
    return request.method == .options and request.has(.origin) and !request.isRepeated(.origin) and
        request.hasNamed("access-control-request-method");
}
