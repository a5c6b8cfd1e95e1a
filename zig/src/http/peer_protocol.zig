//! The header that turns an HTTP/1.1 message into one between the nodes of a cluster.
//!
//! Each request and each response on the peer port has one `NeuroCache-Peer` header, whose value is
//! a list of words. A node rejects any message without it, so nodes with different protocols do not
//! share. See docs/development/decisions/0110-peer-protocol.md.

const std = @import("std");
const Scheme = @import("request_semantics.zig").Scheme;

pub const header_name = "NeuroCache-Peer";
pub const lowercase_name = "neurocache-peer";

pub const Operation = enum {
    /// Send the response only if it is cached.
    lookup,
    /// Send the response, or the one range of it that is requested, and fetch it if necessary. The
    /// receiver owns the key.
    fetch,
    /// Like `fetch`, from a node that has failed to reach the origin. It does not wait for other
    /// requests, because those may be waiting for the sender.
    fallback,
    /// Respond as to a client. The sender does not store the response as a copy.
    relay,
    /// Read an object of the object API.
    object,
    /// A request for Python (neuro/edge/peers/service.py).
    control,

    /// Whether a cached response is sent as an `Entry`.
    pub fn wantsEntry(self: Operation) bool {
        return self == .lookup or self == .fetch or self == .fallback;
    }
};

pub const Request = struct {
    operation: Operation,
    node: u16,
    /// The receiver must have applied the purges up to here, or for `object` the writes of objects.
    position: u64,
    /// See `digest`.
    digest: u64,
    scheme: Scheme,
    /// Whether the client came through a trusted proxy.
    is_relayed: bool,
    client_address: []const u8,
    /// The time since an unsafe request changed the URL, if one did. An older copy must not be
    /// sent, unless its ETag has this hash. See fetch/peers/writes.zig.
    write_age_s: ?u32 = null,
    etag_hash: ?u32 = null,
    /// The time since the sender's revalidation round began, if it may be missing purges. Only a
    /// response that the origin has sent or confirmed since then may be used.
    round_age_ms: ?u32 = null,
    /// 1 if the sender has made the request for its cache, and not for one client.
    background: ?u1 = null,
    /// 1 if the site publishes the URL. The receiver may not have seen the page that links to it.
    published: ?u1 = null,
};

/// The first word of a response.
pub const Result = enum {
    /// The request was not served, and has not reached an origin.
    declined,
    /// A cached response with its stored headers, or a range of it as a 206. The words of an
    /// `Entry` follow.
    entry,
    /// A response for one client.
    plain,
    /// Like `plain`, and further requests for the key should go directly to the origin.
    uncacheable,
    /// An error page: the request has reached the origin, which sent no usable response.
    failed,
};

/// What the cache stores with a response. Times are by the sender's clock.
pub const Entry = struct {
    now_s: u32,
    born_s: u32,
    expires_s: u32,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,
    flags: u32,
    /// CRC-32C of the body as it was stored, or null for a fill, a range or a sliced file.
    checksum: ?u32,
    /// The encoding of http/caching/metadata.zig, in Base64.
    metadata: []const u8,
};

/// The URL at which the sender of a response would serve the client itself, and for a site the
/// `Grant` of rules/peer_redirect.zig. Both are empty if the sender offers no redirect.
pub const Offer = struct { public_url: []const u8 = "", grant: []const u8 = "" };

/// Return the offer that follows an `Entry`, or the result of an `object` request.
pub fn findOffer(words: []const u8) Offer {
    var rest = std.mem.tokenizeScalar(u8, words, ' ');
    while (rest.next()) |word| {
        if (std.mem.indexOf(u8, word, "://") == null) continue;
        return .{ .public_url = word, .grant = rest.next() orelse "" };
    }
    return .{};
}

/// Return a hash on which two nodes must agree to share a response.
pub fn digest(rules_digest: []const u8, key: []const u8) u64 {
    return std.hash.XxHash64.hash(std.hash.XxHash64.hash(0, rules_digest), key);
}

/// Write the members of a `Request` or `Entry`, each after a space.
pub fn write(value: anytype, out: *std.Io.Writer) std.Io.Writer.Error!void {
    inline for (@typeInfo(@TypeOf(value)).@"struct".field_names) |name| {
        const member = @field(value, name);
        try switch (@typeInfo(@TypeOf(member))) {
            .int => out.print(" {d}", .{member}),
            .bool => out.print(" {d}", .{@intFromBool(member)}),
            .optional => if (member) |number| out.print(" {d}", .{number}) else out.writeAll(" -"),
            .@"enum" => out.print(" {s}", .{@tagName(member)}),
            else => out.print(" {s}", .{member}),
        };
    }
}

/// Parse a `Request` or `Entry`, or return null if it is malformed. Later versions may append
/// words.
pub fn parse(comptime T: type, text: []const u8) ?T {
    var words = std.mem.tokenizeScalar(u8, text, ' ');
    var result: T = undefined;
    inline for (@typeInfo(T).@"struct".field_names) |name| {
        const Member = @FieldType(T, name);
        const word = words.next() orelse if (@typeInfo(Member) == .optional) "-" else return null;
        @field(result, name) = switch (@typeInfo(Member)) {
            .int => std.fmt.parseUnsigned(Member, word, 10) catch return null,
            .bool => (std.fmt.parseUnsigned(u1, word, 10) catch return null) == 1,
            .optional => |info| if (std.mem.eql(u8, word, "-"))
                null
            else
                std.fmt.parseUnsigned(info.child, word, 10) catch return null,
            .@"enum" => std.meta.stringToEnum(Member, word) orelse return null,
            else => word,
        };
    }
    return result;
}

test "the format of the peer header is unchanged" {
    inline for (.{
        .{ Request, " fetch 2 7 99 https 1 2001:db8::1 30 - 900 1 1" },
        .{ Entry, " 30 10 70 5 6 4 - lAQ=" },
    }) |sample| {
        var buffer: [64]u8 = undefined;
        var out = std.Io.Writer.fixed(&buffer);
        try write(parse(sample[0], sample[1] ++ " later").?, &out);
        try std.testing.expectEqualStrings(sample[1], out.buffered());
    }
    const entry = parse(Entry, "1 2 3 4 5 6 7 -").?;
    try std.testing.expectEqual([_]u32{ 1, 2, 3, 4, 5, 6 }, [_]u32{
        entry.now_s,
        entry.born_s,
        entry.expires_s,
        entry.stale_while_revalidate_s,
        entry.stale_if_error_s,
        entry.flags,
    });
    for ([_][]const u8{ "lookup", "fetch", "fallback", "relay", "object", "control" }) |word| {
        try std.testing.expect(std.meta.stringToEnum(Operation, word) != null);
    }
    for ([_][]const u8{ "declined", "entry", "plain", "uncacheable", "failed" }) |word| {
        try std.testing.expect(std.meta.stringToEnum(Result, word) != null);
    }
}
