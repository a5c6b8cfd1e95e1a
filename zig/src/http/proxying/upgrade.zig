//! Decides which protocol upgrades are forwarded, and whether a 101 accepts one (RFC 9110 section
//! 7.8).
//!
//! An upgrade to another form of HTTP, or to TLS around it, is never forwarded. The client could
//! then send the origin requests that the site's rules do not see.

const std = @import("std");
const char_scan = @import("../char_scan.zig");
const Headers = @import("../headers.zig").Headers;
const Sha1 = std.crypto.hash.Sha1;

/// Lowercase names of the protocols that carry HTTP requests.
const http_carriers = [_][]const u8{ "h2", "http", "tls" };
/// Source: RFC 6455 section 1.3.
const websocket_guid = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const base64 = std.base64.standard.Encoder;

/// Whether the Upgrade header of a request is a valid list in which every protocol may be tunneled.
pub fn mayForward(offered: []const u8) bool {
    // Some servers search the whole value for this name.
    if (std.ascii.findIgnoreCase(offered, "h2c") != null) return false;
    var protocols = char_scan.TokenList{ .rest = offered };
    var has_protocol = false;
    while (protocols.next()) |protocol| : (has_protocol = true) {
        const name, const version = std.mem.cutScalar(u8, protocol, '/') orelse .{ protocol, "1" };
        if (!char_scan.isToken(name) or !char_scan.isToken(version)) return false;
        for (http_carriers) |carrier| {
            if (!std.ascii.startsWithIgnoreCase(name, carrier)) continue;
            // A version may be part of the name, as in `h2-14` or `TLS1.2`.
            if (name.len == carrier.len or !std.ascii.isAlphabetic(name[carrier.len])) return false;
        }
    }
    return has_protocol;
}

/// Return the Upgrade header of a 101 response, or null unless it names only offered protocols.
pub fn findAccepted(offered: []const u8, response: Headers) ?[]const u8 {
    var values = response.values("upgrade");
    const accepted = values.next() orelse return null;
    if (values.next() != null or !mayForward(accepted)) return null;
    var protocols = char_scan.TokenList{ .rest = accepted };
    next: while (protocols.next()) |protocol| {
        var candidates = char_scan.TokenList{ .rest = offered };
        while (candidates.next()) |candidate| {
            if (std.ascii.eqlIgnoreCase(candidate, protocol)) continue :next;
        }
        return null;
    }
    return accepted;
}

pub fn isWebSocket(accepted: []const u8) bool {
    return char_scan.equalsIgnoringCase(accepted, "websocket");
}

/// Return the Sec-WebSocket-Accept that belongs to a Sec-WebSocket-Key (RFC 6455 section 4.2.2).
pub fn computeAccept(key: []const u8) [base64.calcSize(Sha1.digest_length)]u8 {
    var hash = Sha1.init(.{});
    hash.update(key);
    hash.update(websocket_guid);
    var text: [base64.calcSize(Sha1.digest_length)]u8 = undefined;
    _ = base64.encode(&text, &hash.finalResult());
    return text;
}
