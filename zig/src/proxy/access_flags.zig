//! Which answers may tell where clients go next: three bits of an access record, set when a request is read.
//!
//! Owns: that judgement, as far as only the request can tell. It is a positive one: what is not known to be
//! harmless has no bit. Never: what was answered, which URL it was, or who keeps anything
//! (neuro/prefetch/sessionizer.py). Why here: Python never sees a hit.

const std = @import("std");
const scan = @import("../http/scan.zig");
const types = @import("../shared/abi_types.zig");
const Client = @import("../net/remote_address.zig").Client;
const Exchange = @import("exchange.zig").Exchange;
const Request = @import("../http/request.zig").Request;

const signature = "nc_signature=";

/// The flags of its record that a request brings along.
pub fn flagsOf(exchange: *Exchange, request: *const Request) u8 {
    var flags: u8 = if (exchange.is_head_method) types.AccessFlag.head else 0;
    if (exchange.client.kind == .unknown) {
        exchange.client.kind = nameClient(request);
        exchange.peer.client.kind = exchange.client.kind;
    }
    if (request.has_own_cookie) flags |= types.AccessFlag.cookie;
    if (exchange.client.kind == .robot) flags |= types.AccessFlag.robot;
    if (request.method == .get and !request.is_object_api and !request.has(.authorization) and
        exchange.client.kind == .person) flags |= types.AccessFlag.open;
    return flags;
}

/// As above, for a request that Python answers: the rules for signed URLs are there, and leave the signature
/// out of the key.
pub fn flagsOfHandedOver(exchange: *Exchange, request: *const Request) u8 {
    const flags = flagsOf(exchange, request);
    return if (std.mem.indexOf(u8, request.target, signature) == null) flags else flags & ~types.AccessFlag.open;
}

/// Robots say so, or give the address of a page about themselves. Without a name it is a program.
fn nameClient(request: *const Request) Client.Kind {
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
