//! Splits the URI references in response headers into their components (RFC 3986).

const std = @import("std");
const http_headers = @import("headers.zig");

/// The components of a URI reference (RFC 3986 appendix B).
pub const Reference = struct {
    scheme: ?[]const u8 = null,
    authority: ?[]const u8 = null,
    path: []const u8,
    query: []const u8,

    pub fn parse(text: []const u8) Reference {
        const before_query, const query = http_headers.partition(std.mem.sliceTo(text, '#'), '?');
        var self = Reference{ .path = before_query, .query = query orelse "" };
        const scheme, const after_scheme = http_headers.partition(self.path, ':');
        if (after_scheme != null and isScheme(scheme)) {
            self.scheme = scheme;
            self.path = after_scheme.?;
        }
        if (std.mem.cutPrefix(u8, self.path, "//")) |rest| {
            self.authority = std.mem.sliceTo(rest, '/');
            self.path = rest[self.authority.?.len..];
        }
        return self;
    }

    fn isScheme(text: []const u8) bool {
        for (text) |byte| {
            if (!std.ascii.isAlphanumeric(byte) and byte != '+' and byte != '-' and byte != '.') {
                return false;
            }
        }
        return text.len > 0 and std.ascii.isAlphabetic(text[0]);
    }
};

pub fn isSameAuthority(scheme: []const u8, one: []const u8, other: []const u8) bool {
    const host, const port = splitAuthority(scheme, one) orelse return false;
    const other_host, const other_port = splitAuthority(scheme, other) orelse return false;
    return std.ascii.eqlIgnoreCase(host, other_host) and port == other_port;
}

/// Return the host and the effective port, or null if the port is invalid.
pub fn splitAuthority(scheme: []const u8, authority: []const u8) ?struct { []const u8, u32 } {
    const start = if (std.mem.lastIndexOfScalar(u8, authority, '@')) |at| at + 1 else 0;
    const bracket = std.mem.indexOfScalarPos(u8, authority, start, ']') orelse start;
    const end = std.mem.indexOfScalarPos(u8, authority, bracket, ':') orelse authority.len;
    const digits = authority[@min(end + 1, authority.len)..];
    return .{
        authority[start..end],
        if (digits.len == 0)
            defaultPort(scheme)
        else
            http_headers.parseSaturating(u32, digits) orelse return null,
    };
}

pub fn defaultPort(scheme: []const u8) u32 {
    return if (std.ascii.eqlIgnoreCase(scheme, "https")) 443 else 80;
}
