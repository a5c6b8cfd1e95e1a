//! Writes the msgpack metadata of a stored response from a template.
//!
//! Python supplies the constant bytes (`EntryMeta.to_template` in neuro/cache/entry_meta.py). This
//! file fills in what differs between responses with the same signature: timestamps and variants.

const std = @import("std");
const Fallback = @import("miss_context.zig").Fallback;
const Reader = @import("../shared/binary_reader.zig").Reader;
const Text = @import("../proxy/head_writer.zig").Text;

/// Constant parts of the metadata. The layout is `start`, two timestamps, `middle`, the nonce, the
/// selecting header names and values, the variant list (markers only) and `end`.
pub const Template = struct {
    start: []const u8,
    middle: []const u8,
    end: []const u8,

    pub fn read(reader: *Reader) Fallback!Template {
        return .{ .start = try reader.text(), .middle = try reader.text(), .end = try reader.text() };
    }

    pub fn putBegin(self: *const Template, out: *Text, request_time_s: u64, response_time_s: u64) Fallback!void {
        try out.put(self.start);
        try putNumber(out, request_time_s);
        try putNumber(out, response_time_s);
        try out.put(self.middle);
    }
};

pub fn putNumber(out: *Text, number: u64) Fallback!void {
    var bytes: [8]u8 = undefined;
    std.mem.writeInt(u64, &bytes, number, .big);
    if (number < 0x80) return out.put(bytes[7..]);
    try if (number >> 32 == 0) out.putAll(&.{ "\xce", bytes[4..] }) else out.putAll(&.{ "\xcf", &bytes });
}

pub fn putCount(out: *Text, count: usize) Fallback!void {
    if (count > 15) return error.Unsupported;
    try out.put(&.{0x90 | @as(u8, @intCast(count))});
}

pub fn putBytes(out: *Text, value: ?[]const u8) Fallback!void {
    const bytes = value orelse return out.put("\xc0");
    const length = std.mem.toBytes(std.mem.nativeToBig(u16, std.math.cast(u16, bytes.len) orelse return error.Unsupported));
    try if (bytes.len < 256) out.putAll(&.{ "\xc4", length[1..], bytes }) else out.putAll(&.{ "\xc5", &length, bytes });
}

/// Partly parsed metadata of a stored response.
pub const Stored = struct {
    /// Name of the rule that determined the freshness lifetime.
    source: []const u8,
    /// The remaining bytes, starting at the nonce.
    rest: []const u8,

    pub fn read(meta: []const u8) Fallback!Stored {
        const flag_count = 4;
        var reader = Reader{ .bytes = meta };
        if ((try reader.take(4))[0] != 0xdc) return error.Unsupported;
        for (0..2) |_| _ = try reader.take(if ((try reader.take(1))[0] == 0xce) 4 else return error.Unsupported);
        const length = switch ((try reader.take(1))[0]) {
            0xa0...0xbf => |byte| byte - 0xa0,
            0xd9 => (try reader.take(1))[0],
            else => return error.Unsupported,
        };
        const source = try reader.take(length);
        _ = try reader.take(flag_count);
        return .{ .source = source, .rest = meta[reader.at..] };
    }

    pub fn isHeuristic(self: Stored) bool {
        return std.mem.startsWith(u8, self.source, "heuristic");
    }
};
