//! How the failure of an origin request is described to clients.

const std = @import("std");
const Reason = @import("../caching/types.zig").Reason;

/// Why there is no usable response. All strings are static.
pub const Cause = struct {
    /// RFC 9110 sections 15.6.3 to 15.6.5.
    status: u16 = 502,
    reason: Reason,
    /// The error type of Proxy-Status (RFC 9209 section 2.3).
    proxy_error: []const u8 = "http_protocol_error",
    text: []const u8 = "The origin server did not return a valid response",

    /// The response is well-formed, but not what was requested.
    pub const invalid = Cause{ .reason = .upstream_error };
    pub const busy = Cause{
        .status = 503,
        .reason = .upstream_busy,
        .proxy_error = "connection_limit_reached",
        .text = "All connections to the origin server are in use; try again later",
    };
    /// All circuit breakers are open.
    pub const unavailable = Cause{
        .status = 503,
        .reason = .upstream_open,
        .proxy_error = "destination_unavailable",
        .text = "The origin server is unavailable after repeated failures; try again later",
    };
    pub const head_too_large = Cause{
        .reason = .upstream_protocol,
        .proxy_error = "http_response_header_section_size",
        .text = "The response headers of the origin server are too large to process",
    };

    pub const head_timeout = timeout("http_response_timeout", "waiting for response headers");

    /// Whether this node could not reach the origin, so that another one may.
    pub fn isUnreachable(self: Cause) bool {
        return self.reason == .upstream_unreachable or
            std.mem.eql(u8, self.proxy_error, "connection_timeout");
    }

    /// Whether the origin is working: it has sent a well-formed response, or has not been tried
    /// because its queue is full.
    pub fn isOriginUp(self: Cause) bool {
        return switch (self.reason) {
            .upstream_busy, .upstream_error, .upstream_bucket => true,
            else => false,
        };
    }

    pub fn connectError(proxy_error: []const u8) Cause {
        return .{
            .reason = .upstream_unreachable,
            .proxy_error = proxy_error,
            .text = "The origin server is unreachable",
        };
    }

    pub fn timeout(proxy_error: []const u8, comptime phase: []const u8) Cause {
        return .{
            .status = 504,
            .reason = .upstream_timeout,
            .proxy_error = proxy_error,
            .text = "The request to the origin server timed out (" ++ phase ++ ")",
        };
    }
};
