//! Which answers may tell where clients go next: three bits of an access record, set when a request is read.
//!
//! Owns: that judgement, as far as only the request can tell. It is a positive one: what is not known to be
//! harmless has no bit. Never: what was answered, which URL it was, or who keeps anything
//! (neuro/cache/habits/visits.py). Why here: Python never sees a hit.

const std = @import("std");
const audience = @import("audience.zig");
const scan = @import("../http/scan.zig");
const types = @import("../bridge/types.zig");
const Connection = @import("../edge/connection.zig").Connection;
const Request = @import("../http/request.zig").Request;
const Site = @import("../bridge/sites.zig").Site;

/// What a client says it is, in its first request on a connection.
pub const Client = enum(u8) { unknown, person, robot };

const signature = "nc_signature=";

/// The flags of its record that a request brings along.
pub fn flagsOf(connection: *Connection, request: *const Request, site: *const Site) u8 {
    var flags: u8 = if (connection.is_head_method) types.AccessFlag.head else 0;
    if (connection.client_kind == .unknown) {
        connection.client_kind = nameClient(request);
        if (connection.parent) |parent| parent.client_kind = connection.client_kind;
    }
    if (request.has(.cookie) and audience.hasOwnCookie(site, request)) flags |= types.AccessFlag.cookie;
    if (connection.client_kind == .robot) flags |= types.AccessFlag.robot;
    if (request.method == .get and !request.is_object_api and !request.has(.authorization) and
        connection.client_kind == .person) flags |= types.AccessFlag.open;
    return flags;
}

/// As above, for a request that Python answers: the rules for signed URLs are there, and leave the signature
/// out of the key.
pub fn flagsOfHandedOver(connection: *Connection, request: *const Request, site: *const Site) u8 {
    const flags = flagsOf(connection, request, site);
    return if (std.mem.indexOf(u8, request.target, signature) == null) flags else flags & ~types.AccessFlag.open;
}

/// Robots say so, or give the address of a page about themselves. Without a name it is a program.
fn nameClient(request: *const Request) Client {
    if (!request.has(.user_agent)) return .robot;
    const agent = request.value(.user_agent);
    for (agent, 0..) |byte, at| {
        const words: []const []const u8 = switch (byte) {
            'b', 'B' => &.{"bot"},
            'c', 'C' => &.{"crawl"},
            's', 'S' => &.{ "spider", "slurp" },
            'h', 'H' => &.{ "http:", "https:" },
            else => continue,
        };
        for (words) |word| {
            if (agent.len - at >= word.len and scan.equalsIgnoringCase(agent[at..][0..word.len], word)) return .robot;
        }
    }
    return if (agent.len == 0) .robot else .person;
}
