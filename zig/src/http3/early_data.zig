//! Requests that a returning client sends with its first datagram, before the handshake has ended (0-RTT).
//!
//! Owns: which of them are served, and GnuTLS's settings for them. Whoever sees such a datagram can send it again, so
//! only safe methods are, and an origin hears of it (RFC 8470); everything else gets 425, and comes again by itself.
//!
//! Nor does such a datagram prove where it comes from. A client that shows a token from an earlier visit is asked no
//! more (RFC 9000 section 8.1.3); the requests of others wait for the end of the handshake (requests.zig).

const std = @import("std");
const gnutls = @import("gnutls.zig");
const replays_of = @import("anti_replay.zig");
const HeadText = @import("../http/header_list.zig").HeadText;
const TicketKey = @import("../tls/credentials.zig").TicketKey;

/// Too Early (RFC 8470 section 5.2).
pub const refusal = 425;
const safe = [_][]const u8{ "GET", "HEAD", "OPTIONS" };

/// Whether a request may be answered now or later. Called before its head is finished.
pub fn isSafe(head: *const HeadText) bool {
    // What a client says over a WebSocket comes again with it, though its request reads as a GET.
    if (head.is_websocket) return false;
    for (safe) |one| if (std.mem.eql(u8, one, head.method[0..head.method_length])) return true;
    return false;
}

pub const Tickets = struct {
    key: [64]u8 = undefined,
    replays: replays_of.Replays,

    pub fn init() ?Tickets {
        replays_of.prepare();
        return .{ .replays = replays_of.Replays.init() orelse return null };
    }

    pub fn deinit(self: *Tickets) void {
        self.replays.deinit();
    }

    /// All threads and nodes that share the keys of TLS over TCP open each other's tickets, if they ask the same of
    /// clients: who showed no certificate, or another authority's, has to begin anew.
    pub fn use(self: *Tickets, shared: *const TicketKey, clients_mark: *const [32]u8) void {
        var hash = std.crypto.auth.hmac.sha2.HmacSha512.init(std.mem.asBytes(shared));
        hash.update("neurocache quic");
        hash.update(clients_mark);
        hash.final(&self.key);
    }

    pub fn enable(self: *const Tickets, session: *gnutls.Session) bool {
        const key = gnutls.Datum.from(&self.key);
        // QUIC's own windows limit what comes early (RFC 9001 section 4.6.1).
        return gnutls.gnutls_session_ticket_enable_server(session, &key) == 0 and
            gnutls.gnutls_record_set_max_early_data_size(session, std.math.maxInt(u32)) == 0;
    }
};
