//! Who is at the other end of a connection: addresses, networks, and how he came.
//!
//! Owns: those values. Never: who asks behind a proxy; proxy/client_identity.zig decides that for each request.

const std = @import("std");
const sys = @import("../sys.zig");
const Scheme = @import("../http/request.zig").Scheme;
const Slab = @import("../slab/slab.zig").Slab;

/// HTTP/2 and HTTP/3 as the access log counts them; of HTTP/1 it has the minor version.
pub const Protocol = enum(u8) { http1, http2 = 2, http3 = 3 };

pub const Client = struct {
    address: Address = .{},
    hash: u64 = 0,
    /// What it says it is, in its first request on a connection. See proxy/access_flags.zig.
    kind: Kind = .unknown,

    pub const Kind = enum(u8) { unknown, person, robot };

    pub fn at(address: Address, slab: *const Slab) Client {
        return .{ .address = address, .hash = address.hash(slab) };
    }
};

/// Its socket says so, or the PROXY protocol before its requests.
pub const Peer = struct {
    client: Client = .{},
    port: u16 = 0,
    scheme: Scheme = .http,
    protocol: Protocol = .http1,
    /// It came by TCP to the address whose UDP port speaks HTTP/3.
    is_beside_http3: bool = false,
};

pub const Address = struct {
    family: u8 = 4,
    bytes: [16]u8 = @splat(0),

    /// "192.0.2.7", "2001:db8::1" or "[2001:db8::1]", with or without a port; null for anything else.
    pub fn parse(text: []const u8) ?Address {
        var host = text;
        if (host.len > 0 and host[0] == '[') {
            host = host[1 .. std.mem.indexOfScalar(u8, host, ']') orelse return null];
        } else if (std.mem.count(u8, host, ":") == 1) {
            host = host[0..std.mem.indexOfScalar(u8, host, ':').?];
        }
        var terminated: [46:0]u8 = undefined;
        if (host.len == 0 or host.len > terminated.len) return null;
        @memcpy(terminated[0..host.len], host);
        terminated[host.len] = 0;
        return .from(&(sys.Address.parse(terminated[0..host.len :0], 0) orelse return null));
    }

    pub fn from(known: *const sys.Address) Address {
        var self = Address{};
        self.family = known.copyTo(&self.bytes);
        return self;
    }

    /// The low half of the keyed 128-bit hash is a client's name: of IPv6 that of its network (/64), in which
    /// one client has as many addresses as it likes.
    pub fn hash(self: *const Address, slab: *const Slab) u64 {
        return slab.hashKey(self.bytes[0..if (self.family == 6) 8 else 16]).lo;
    }

    /// What one client may have for himself, as a number; never 0. Of IPv6 that is up to a /48 (RFC 6177).
    pub fn network(self: *const Address) u64 {
        const length: usize = if (self.family == 6) 6 else 4;
        var number: u64 = self.family;
        for (self.bytes[0..length]) |byte| number = number << 8 | byte;
        return number;
    }
};

pub const Network = struct {
    family: u8,
    bits: u8,
    bytes: [16]u8 = @splat(0),

    /// From a byte with the length of the prefix and the address in network order.
    pub fn read(text: []const u8) ?Network {
        if (text.len != 5 and text.len != 17) return null;
        var self = Network{ .family = if (text.len == 5) 4 else 6, .bits = text[0] };
        if (self.bits > (text.len - 1) * 8) return null;
        @memcpy(self.bytes[0 .. text.len - 1], text[1..]);
        return self;
    }

    fn has(self: *const Network, address: *const Address) bool {
        if (self.family != address.family) return false;
        const whole = self.bits / 8;
        if (!std.mem.eql(u8, self.bytes[0..whole], address.bytes[0..whole])) return false;
        const rest: u3 = @intCast(self.bits % 8);
        if (rest == 0) return true;
        return (self.bytes[whole] ^ address.bytes[whole]) >> @intCast(8 - @as(u4, rest)) == 0;
    }
};

pub fn isTrusted(networks: []const Network, address: *const Address) bool {
    for (networks) |*network| if (network.has(address)) return true;
    return false;
}
