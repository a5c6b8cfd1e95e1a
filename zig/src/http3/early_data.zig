//! Policy and session tickets for 0-RTT requests, which are sent before the handshake completes.
//!
//! Early data can be replayed, so only safe methods are served, and the origin gets an `Early-Data`
//! header (RFC 8470). Other requests get 425, which clients retry.
//!
//! Early data does not validate the source address either. Unless the client presents a token from
//! an earlier connection (RFC 9000 section 8.1.3), its requests wait for the handshake; see
//! requests.zig.

const std = @import("std");
const c = @import("c");
const anti_replay = @import("anti_replay.zig");
const HeadBuilder = @import("../http/header_list_conversion.zig").HeadBuilder;
const TicketKey = @import("../tls/certificate_table.zig").TicketKey;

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

pub const Tickets = struct {
    key: [64]u8 = undefined,
    replays: anti_replay.AntiReplay,

    pub fn init() ?Tickets {
        anti_replay.prepare();
        return .{ .replays = anti_replay.AntiReplay.init() orelse return null };
    }

    pub fn deinit(self: *Tickets) void {
        self.replays.deinit();
    }

    /// Derive the QUIC ticket key. Threads and nodes accept each other's tickets if they share the
    /// TCP ticket key and the client certificate policy, so a ticket cannot bypass client
    /// authentication.
    pub fn use(self: *Tickets, shared: *const TicketKey, clients_mark: *const [32]u8) void {
        var hash = std.crypto.auth.hmac.sha2.HmacSha512.init(std.mem.asBytes(shared));
        hash.update("neurocache quic");
        hash.update(clients_mark);
        hash.final(&self.key);
    }

    pub fn enable(self: *const Tickets, session: c.gnutls_session_t) bool {
        const key = c.gnutls_datum_t{ .data = @constCast(&self.key), .size = self.key.len };
        // QUIC flow control limits early data instead (RFC 9001 section 4.6.1).
        return c.gnutls_session_ticket_enable_server(session, &key) == 0 and
            c.gnutls_record_set_max_early_data_size(session, std.math.maxInt(u32)) == 0;
    }
};
