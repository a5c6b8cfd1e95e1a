//! The requests that the HTTP/2 and HTTP/3 fuzzers send, before their encoding.

const std = @import("std");
const content = @import("../content.zig");
const world = @import("../world.zig");
const Violations = @import("choices.zig").Violations;

pub const Field = [2][]const u8;

pub const trailers = [_]Field{.{ "x-checksum", "1" }};

/// Return the value of a PRIORITY_UPDATE frame (RFC 9218).
pub fn pickPriority(violations: Violations) []const u8 {
    if (violations.isDue()) return world.pickText(&.{ "", "u=9", "u=(", "\x00" });
    return world.pickText(&.{ "u=0", "u=7, i", "u=3, i=?0", "i", "x=(1 2);y" });
}

const optional_fields = [_]Field{
    .{ "accept-encoding", "gzip" },
    .{ "range", "bytes=100-20000" },
    .{ "range", "bytes=0-0,5-9" },
    .{ "if-none-match", "*" },
    .{ "cache-control", "no-cache" },
    .{ "cookie", "a=1" },
    .{ "cookie", "b=2" },
    .{ "priority", "u=1, i" },
    .{ "expect", "100-continue" },
    .{ "te", "trailers" },
    .{ "x-empty", "" },
    .{ "x-long", &@as([3000]u8, @splat('x')) },
};

const invalid_fields = [_]Field{
    .{ ":path", "" },
    .{ ":status", "200" },
    .{ ":method", "CONNECT" },
    .{ ":protocol", "websocket" },
    .{ "", "x" },
    .{ "Upper", "x" },
    .{ "host", "other.test" },
    .{ "connection", "close" },
    .{ "transfer-encoding", "chunked" },
    .{ "content-length", "-1" },
    .{ "content-length", "7" },
    .{ "x-control", "a\r\nb\x00" },
    .{ "x-huge", &@as([40_000]u8, @splat('x')) },
};

pub const Request = struct {
    fields: []const Field,
    /// The length of the body that should follow. A tunnel takes any number of bytes.
    body_bytes: u64,

    pub fn draw(memory: std.mem.Allocator, scheme: []const u8, violations: Violations) Request {
        const method = world.pickText(&.{ "GET", "GET", "GET", "HEAD", "POST", "POST", "CONNECT" });
        const is_tunnel = std.mem.eql(u8, method, "CONNECT");
        const has_body = is_tunnel or std.mem.eql(u8, method, "POST");
        const body_bytes = if (has_body) world.pick(u64, &.{ 0, 1, 300, 3000, 70_000 }) else 0;
        const resource = content.Resource.get(world.below(content.fuzzed_count));
        var fields = std.ArrayList(Field).initBuffer(world.must(memory.alloc(Field, 16)));
        fields.appendSliceAssumeCapacity(&.{
            .{ ":method", method },
            .{ ":scheme", scheme },
            .{ ":authority", if (world.oneIn(20)) "unknown.test" else content.host },
            .{ ":path", if (world.oneIn(10)) "/moved/page" else resource.path },
        });
        if (is_tunnel) {
            fields.appendAssumeCapacity(.{ ":protocol", "websocket" });
            fields.appendAssumeCapacity(.{ "sec-websocket-version", "13" });
        } else if (has_body and world.oneIn(2)) {
            const length = world.must(std.fmt.allocPrint(memory, "{d}", .{body_bytes}));
            fields.appendAssumeCapacity(.{ "content-length", length });
        }
        for (0..world.below(4)) |_| {
            fields.appendAssumeCapacity(world.pick(Field, &optional_fields));
        }
        if (violations.isDue()) _ = fields.orderedRemove(world.below(fields.items.len));
        // A malformed request ends only its stream.
        if (violations.period != 0 and world.oneIn(8)) {
            const at = world.below(fields.items.len + 1);
            fields.insertAssumeCapacity(at, world.pick(Field, &invalid_fields));
        }
        return .{ .fields = fields.items, .body_bytes = body_bytes };
    }
};
