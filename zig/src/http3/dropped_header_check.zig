//! Counts the field lines of an HTTP/3 request, to detect any that libnghttp3 drops.
//!
//! libnghttp3 silently skips lines with an invalid name, a control character in the value, or an
//! invalid host. RFC 9114 sections 4.1.2 and 10.3 require rejecting such a request, so the caller
//! compares this count with the number of headers delivered.
//!
//! Source: RFC 9114 section 7.1 (frames), RFC 9204 section 4.5 (field lines).

const std = @import("std");

const frame_headers = 1;

pub const Lines = struct {
    /// Field lines seen. Final once the HEADERS frame is complete.
    count: u32 = 0,
    step: Step = .frame_kind,
    /// Bytes remaining in the HEADERS frame.
    left: u64 = std.math.maxInt(u64),
    /// Bytes still to skip in a string literal or another frame.
    passed_over: u64 = 0,
    /// The integer being decoded. A QUIC varint has `following` more bytes; a QPACK integer
    /// continues while `is_long`.
    number: u64 = 0,
    following: u8 = 0,
    is_long: bool = false,
    shift: u6 = 0,
    /// Whether the current frame is HEADERS.
    is_head: bool = false,
    /// Whether the current line has a literal name or value instead of a table index.
    has_name: bool = false,
    has_value: bool = false,

    const Step = enum { frame_kind, frame_length, insert_count, base, line, value };

    /// Consume the next bytes of the stream.
    pub fn read(self: *Lines, bytes: []const u8) void {
        var rest = bytes;
        while (rest.len > 0 and self.left > 0) {
            const passed = @min(self.passed_over, self.left, rest.len);
            const used = @max(passed, 1);
            self.left -= used;
            if (passed > 0) self.passed_over -= passed else self.take(rest[0]);
            rest = rest[used..];
        }
    }

    fn take(self: *Lines, byte: u8) void {
        if (self.following > 0) {
            self.number = self.number << 8 | byte;
            self.following -= 1;
            return if (self.following == 0) self.end();
        }
        if (self.is_long) {
            self.number +|= @as(u64, byte & 0x7f) << self.shift;
            self.shift +|= 7;
            self.is_long = byte & 0x80 != 0;
            return if (!self.is_long) self.end();
        }
        switch (self.step) {
            .frame_kind, .frame_length => {
                self.number = byte & 0x3f;
                self.following = (@as(u8, 1) << @intCast(byte >> 6)) - 1;
                if (self.following == 0) self.end();
            },
            .insert_count => self.begin(byte, 0xff),
            .base, .value => self.begin(byte, 0x7f),
            .line => self.beginLine(byte),
        }
    }

    fn beginLine(self: *Lines, byte: u8) void {
        self.count +|= 1;
        self.has_name = byte & 0xe0 == 0x20;
        self.has_value = byte & 0x80 == 0 and byte & 0xf0 != 0x10;
        const prefix_mask: u8 = if (byte & 0x80 != 0)
            0x3f
        else if (byte & 0x40 != 0 or byte & 0xf0 == 0x10)
            0x0f
        else
            0x07;
        self.begin(byte, prefix_mask);
    }

    /// Start decoding a prefixed integer (RFC 7541 section 5.1).
    fn begin(self: *Lines, byte: u8, mask: u8) void {
        self.number = byte & mask;
        self.shift = 0;
        self.is_long = self.number == mask;
        if (!self.is_long) self.end();
    }

    fn end(self: *Lines) void {
        switch (self.step) {
            .frame_kind => self.is_head = self.number == frame_headers,
            .frame_length => if (self.is_head) {
                self.left = self.number;
            } else {
                self.passed_over = self.number;
            },
            .line => if (self.has_name) {
                self.passed_over = self.number;
            },
            .value => self.passed_over = self.number,
            .insert_count, .base => {},
        }
        self.step = switch (self.step) {
            .frame_kind => .frame_length,
            .frame_length => if (self.is_head) .insert_count else .frame_kind,
            .insert_count => .base,
            .line => if (self.has_value) .value else .line,
            .base, .value => .line,
        };
    }
};

test "lines are counted wherever the stream is split" {
    const other = "\x40\x21\x03abc";
    // Table index 16, and a value of 129 bytes.
    const long = "\x7f\x01\x7f\x02" ++ @as([129]u8, @splat('v'));
    const head = "\x00\x00" ++ "\xd1" ++ "\xff\x00" ++ "\x51\x02/a" ++ "\x23foo\x83bar" ++ long ++
        "\x10" ++ "\x00\x01x";
    const stream = other ++ "\x01\x40" ++ [_]u8{head.len} ++ head ++ "\x00\x05hello" ++
        "\x01\x03\x00\x00\xd1";
    for (0..stream.len) |cut| {
        var lines = Lines{};
        lines.read(stream[0..cut]);
        lines.read(stream[cut..]);
        try std.testing.expectEqual(7, lines.count);
    }
}

test "each field line representation has the length given in RFC 9204 section 4.5" {
    const Form = struct {
        first: u8,
        count: u8,
        mask: u8,
        has_name: bool = false,
        has_value: bool = false,
    };
    const text: [135]u8 = @splat(0xd1); // Counted if misread as field lines.
    for ([_]Form{
        .{ .first = 0x80, .count = 128, .mask = 0x3f }, // Indexed.
        .{ .first = 0x40, .count = 64, .mask = 0x0f, .has_value = true }, // Name reference.
        // Literal name.
        .{ .first = 0x20, .count = 32, .mask = 0x07, .has_name = true, .has_value = true },
        .{ .first = 0x10, .count = 16, .mask = 0x0f }, // Post-base index.
        // Post-base name reference.
        .{ .first = 0x00, .count = 16, .mask = 0x07, .has_value = true },
    }) |form| {
        for (form.first..@as(usize, form.first) + form.count) |first| {
            const number = first & form.mask;
            const is_long = number == form.mask;
            const name_length = if (!form.has_name)
                0
            else if (is_long)
                number + 128
            else
                number;
            const name = text[0..name_length];
            const value: []const u8 = if (form.has_value) "\x83" ++ text[0..3] else "";
            var lines = Lines{};
            lines.read("\x01\x44\x00" ++ "\x00\x00");
            lines.read(&.{@intCast(first)});
            if (is_long) lines.read("\x80\x01");
            lines.read(name);
            lines.read(value);
            try std.testing.expectEqual(1, lines.count);
            lines.read("\xd1\xd1");
            try std.testing.expectEqual(3, lines.count);
        }
    }
}
