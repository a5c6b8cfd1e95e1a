//! The meta of a stored response, as far as it differs between responses that speak alike: times and variants.
//!
//! Owns: those holes in its msgpack form. Never: the rest, which comes from Python as bytes (`EntryMeta.to_template` in
//! neuro/cache/entry_meta.py).

const std = @import("std");
const Cloud = @import("fast_miss.zig").Cloud;
const Reader = @import("../shared/packed_reader.zig").Reader;
const Text = @import("../proxy/head_writer.zig").Text;

/// `start`, two times, `middle`, the nonce, the selecting names and values, (of a marker: its variants,) `end`.
pub const Template = struct {
    start: []const u8,
    middle: []const u8,
    end: []const u8,

    pub fn read(reader: *Reader) Cloud!Template {
        return .{ .start = try reader.text(), .middle = try reader.text(), .end = try reader.text() };
    }

    pub fn putBegin(self: *const Template, out: *Text, request_time_s: u64, response_time_s: u64) Cloud!void {
        try out.put(self.start);
        try putNumber(out, request_time_s);
        try putNumber(out, response_time_s);
        try out.put(self.middle);
    }
};

pub fn putNumber(out: *Text, number: u64) Cloud!void {
    var bytes: [8]u8 = undefined;
    std.mem.writeInt(u64, &bytes, number, .big);
    if (number < 0x80) return out.put(bytes[7..]);
    try if (number >> 32 == 0) out.putAll(&.{ "\xce", bytes[4..] }) else out.putAll(&.{ "\xcf", &bytes });
}

pub fn putCount(out: *Text, count: usize) Cloud!void {
    if (count > 15) return error.Unsure;
    try out.put(&.{0x90 | @as(u8, @intCast(count))});
}

pub fn putBytes(out: *Text, value: ?[]const u8) Cloud!void {
    const bytes = value orelse return out.put("\xc0");
    const length = std.mem.toBytes(std.mem.nativeToBig(u16, std.math.cast(u16, bytes.len) orelse return error.Unsure));
    try if (bytes.len < 256) out.putAll(&.{ "\xc4", length[1..], bytes }) else out.putAll(&.{ "\xc5", &length, bytes });
}

/// The meta of a response that is stored.
pub const Stored = struct {
    /// The rule that gave its lifetime.
    source: []const u8,
    /// From the nonce on.
    rest: []const u8,

    pub fn read(meta: []const u8) Cloud!Stored {
        const flag_count = 4;
        var reader = Reader{ .bytes = meta };
        if ((try reader.take(4))[0] != 0xdc) return error.Unsure;
        for (0..2) |_| _ = try reader.take(if ((try reader.take(1))[0] == 0xce) 4 else return error.Unsure);
        const length = switch ((try reader.take(1))[0]) {
            0xa0...0xbf => |byte| byte - 0xa0,
            0xd9 => (try reader.take(1))[0],
            else => return error.Unsure,
        };
        const source = try reader.take(length);
        _ = try reader.take(flag_count);
        return .{ .source = source, .rest = meta[reader.at..] };
    }

    pub fn isGuessed(self: Stored) bool {
        return std.mem.startsWith(u8, self.source, "heuristic");
    }
};
