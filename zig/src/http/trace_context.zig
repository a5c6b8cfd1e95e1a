//! Parser for the `traceparent` header (W3C Trace Context, sections 3.2 and 4.3).

const std = @import("std");
const Headers = @import("headers.zig").Headers;

const value_length = 55;

/// The caller's span. IDs are lowercase hexadecimal.
pub const Parent = struct { trace_id: []const u8, span_id: []const u8, is_sampled: bool };

/// Return the span that a request is part of, or null if its header is missing, repeated or
/// malformed.
pub fn findParent(headers: Headers) ?Parent {
    var found: ?[]const u8 = null;
    for (headers.lines) |line| {
        if (std.ascii.eqlIgnoreCase(line.name, "traceparent")) {
            if (found != null) return null;
            found = line.value;
        }
    }
    const value = found orelse return null;
    if (value.len < value_length or std.mem.startsWith(u8, value, "ff")) return null;
    // Only later versions may have more fields.
    if (value.len > value_length and
        (value[value_length] != '-' or std.mem.startsWith(u8, value, "00")))
    {
        return null;
    }
    for (value[0..value_length], 0..) |byte, index| {
        const is_valid = if (index == 2 or index == 35 or index == 52)
            byte == '-'
        else
            std.ascii.isHex(byte) and !std.ascii.isUpper(byte);
        if (!is_valid) return null;
    }
    const flags = std.fmt.parseInt(u8, value[53..55], 16) catch return null;
    const parent = Parent{
        .trace_id = value[3..35],
        .span_id = value[36..52],
        .is_sampled = flags & 1 != 0,
    };
    if (std.mem.allEqual(u8, parent.trace_id, '0') or std.mem.allEqual(u8, parent.span_id, '0')) {
        return null;
    }
    return parent;
}
