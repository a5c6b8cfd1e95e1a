//! Tracks the frame boundaries in one direction of a WebSocket, so that a Close frame can be added.
//!
//! Frames are not validated. Source: RFC 6455 sections 5.2, 5.5.1 and 7.4.1.

const std = @import("std");

/// Close frames with status 1001, "going away". A frame to a server must be masked. The key need
/// not be random, because no client chooses this payload (section 10.3).
pub const close_to_client = "\x88\x02\x03\xe9";
pub const close_to_origin = "\x88\x82\x55\x55\x55\x55\x56\xbc";
const opcode_close = 8;

pub const Tracker = struct {
    payload_bytes_left: u64 = 0,
    /// The header up to the end of the payload length. The masking key counts as payload.
    header: [10]u8 = undefined,
    header_length: u8 = 0,
    has_seen_close: bool = false,

    pub fn isAtBoundary(self: *const Tracker) bool {
        return self.header_length == 0 and self.payload_bytes_left == 0;
    }

    /// Consume `bytes`, or only those before the next boundary, and return their number.
    pub fn advance(self: *Tracker, bytes: []const u8, stops_at_boundary: bool) usize {
        var count: usize = 0;
        while (count < bytes.len and !(stops_at_boundary and self.isAtBoundary())) {
            const skipped = @min(self.payload_bytes_left, bytes.len - count);
            self.payload_bytes_left -= skipped;
            if (skipped == 0) self.addToHeader(bytes[count]);
            count += @max(skipped, 1);
        }
        return count;
    }

    fn addToHeader(self: *Tracker, byte: u8) void {
        self.header[self.header_length] = byte;
        self.header_length += 1;
        const header = self.header[0..self.header_length];
        if (header.len < 2) return;
        const length: u64 = switch (header[1] & 0x7f) {
            126 => if (header.len < 4) return else std.mem.readInt(u16, header[2..4], .big),
            127 => if (header.len < 10) return else std.mem.readInt(u64, header[2..10], .big),
            else => |short| short,
        };
        self.payload_bytes_left = if (header[1] & 0x80 != 0) length +| 4 else length;
        if (header[0] & 0x0f == opcode_close) self.has_seen_close = true;
        self.header_length = 0;
    }
};

test "the end of a frame is found wherever the frame is split" {
    inline for (.{
        "\x89\x00",
        "\x81\x82maskhi",
        "\x82\x7e\x00\x03abc",
        "\x82\xff\x00\x00\x00\x00\x00\x00\x00\x03maskabc",
    }) |frame| {
        for (1..frame.len) |split| {
            var tracker: Tracker = .{};
            try std.testing.expectEqual(split, tracker.advance(frame[0..split], false));
            const rest = (frame ++ close_to_client)[split..];
            try std.testing.expectEqual(frame.len - split, tracker.advance(rest, true));
            try std.testing.expect(!tracker.has_seen_close);
            _ = tracker.advance(close_to_origin, false);
            try std.testing.expect(tracker.isAtBoundary() and tracker.has_seen_close);
        }
    }
}
