//! Policy for 0-RTT requests, which are sent before the handshake completes.
//!
//! Early data can be replayed, so only safe methods are served, and the origin gets an `Early-Data`
//! header (RFC 8470). Other requests get 425, which clients retry.
//!
//! Early data does not validate the source address either. Unless the client presents a token from
//! an earlier connection (RFC 9000 section 8.1.3), its requests wait for the handshake; see
//! requests.zig.

const std = @import("std");
const HeadBuilder = @import("../http/header_list_conversion.zig").HeadBuilder;

/// Too Early (RFC 8470 section 5.2).
pub const too_early_status = 425;
const safe = [_][]const u8{ "GET", "HEAD", "OPTIONS" };

/// Whether a request is safe to serve from early data. Call it before `head.finish`.
pub fn isSafe(head: *const HeadBuilder) bool {
    // WebSocket messages would be replayed too, although the request looks like a GET.
    if (head.is_websocket) return false;
    for (safe) |one| {
        if (std.mem.eql(u8, one, head.method[0..head.method_length])) return true;
    }
    return false;
}
