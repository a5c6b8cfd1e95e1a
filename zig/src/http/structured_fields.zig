//! Parser for Structured Field lists and dictionaries (RFC 9651 section 4.2).
//!
//! Parsing is strict, as the RFC requires: one syntax error invalidates the whole value.

const std = @import("std");
const char_scan = @import("char_scan.zig");
const Scratch = @import("scratch.zig").Scratch;

pub const Value = union(enum) {
    integer: i64,
    /// In thousandths.
    decimal: i64,
    string: []const u8,
    token: []const u8,
    bytes: []const u8,
    boolean: bool,
    /// Unix seconds.
    date: i64,
    /// UTF-8.
    display_string: []const u8,
    inner_list: []const Member,
};

/// A member of a list or dictionary, or a parameter. In a list, `key` is empty.
pub const Member = struct {
    key: []const u8 = "",
    value: Value,
    parameters: []const Member = &.{},
};

/// Parse the combined value of a list header (section 4.2.1). Returns null if it is invalid.
pub fn parseList(scratch: *Scratch, text: []const u8) Scratch.Error!?[]const Member {
    return parse(scratch, text, .list);
}

/// Parse the combined value of a dictionary header (section 4.2.2). Returns null if it is invalid.
/// A repeated key keeps its last value.
pub fn parseDictionary(scratch: *Scratch, text: []const u8) Scratch.Error!?[]const Member {
    return parse(scratch, text, .dictionary);
}

const Container = enum { list, dictionary };

fn parse(scratch: *Scratch, text: []const u8, container: Container) Scratch.Error!?[]const Member {
    var parser = Parser{ .scratch = scratch, .rest = std.mem.trim(u8, text, " ") };
    return parser.members(container) catch |err| switch (err) {
        error.Invalid => null,
        error.OutOfMemory => error.OutOfMemory,
    };
}

const Parser = struct {
    scratch: *Scratch,
    rest: []const u8,

    const Error = Scratch.Error || error{Invalid};

    fn members(self: *Parser, container: Container) Error![]const Member {
        var list: std.ArrayList(Member) = .empty;
        while (self.rest.len > 0) {
            const name = if (container == .dictionary) try self.key() else "";
            const has_value = container == .list or self.take('=');
            const value: Value = if (!has_value)
                .{ .boolean = true }
            else if (self.take('('))
                try self.innerList()
            else
                try self.bareItem();
            try self.scratch.append(&list, .{
                .key = name,
                .value = value,
                .parameters = try self.parameters(),
            });
            self.skip(" \t");
            if (self.rest.len == 0) break;
            try self.expect(',');
            self.skip(" \t");
            if (self.rest.len == 0) return error.Invalid;
        }
        return if (container == .dictionary) self.keepLast(list.items) else list.items;
    }

    /// Section 4.2.1.2.
    fn innerList(self: *Parser) Error!Value {
        var list: std.ArrayList(Member) = .empty;
        while (true) {
            self.skip(" ");
            if (self.take(')')) return .{ .inner_list = list.items };
            const value = try self.bareItem();
            try self.scratch.append(&list, .{
                .value = value,
                .parameters = try self.parameters(),
            });
            if (self.peek() != ' ' and self.peek() != ')') return error.Invalid;
        }
    }

    /// Section 4.2.3.2.
    fn parameters(self: *Parser) Error![]const Member {
        var list: std.ArrayList(Member) = .empty;
        while (self.take(';')) {
            self.skip(" ");
            const name = try self.key();
            try self.scratch.append(&list, .{
                .key = name,
                .value = if (self.take('=')) try self.bareItem() else .{ .boolean = true },
            });
        }
        return self.keepLast(list.items);
    }

    /// Remove every member whose key occurs again later.
    fn keepLast(self: *Parser, list: []Member) Error![]const Member {
        if (list.len < 2) return list;
        var seen: std.StringHashMapUnmanaged(void) = .empty;
        var start = list.len;
        for (1..list.len + 1) |from_end| {
            const member = list[list.len - from_end];
            if (!try self.scratch.insert(&seen, member.key)) continue;
            start -= 1;
            list[start] = member;
        }
        return list[start..];
    }

    /// Section 4.2.3.3.
    fn key(self: *Parser) Error![]const u8 {
        if (!std.ascii.isLower(self.peek()) and self.peek() != '*') return error.Invalid;
        return self.takeWhile(isKeyByte);
    }

    /// Section 4.2.3.1.
    fn bareItem(self: *Parser) Error!Value {
        if (self.take('"')) return .{ .string = try self.string() };
        if (self.take(':')) return .{ .bytes = try self.byteSequence() };
        if (self.take('%')) return .{ .display_string = try self.displayString() };
        if (self.take('?')) {
            return .{
                .boolean = if (self.take('1'))
                    true
                else if (self.take('0'))
                    false
                else
                    return error.Invalid,
            };
        }
        if (self.take('@')) return switch (try self.number()) {
            .integer => |seconds| .{ .date = seconds },
            else => error.Invalid,
        };
        if (std.ascii.isAlphabetic(self.peek()) or self.peek() == '*') {
            return .{ .token = self.takeWhile(isTokenByte) };
        }
        return self.number();
    }

    /// Section 4.2.4.
    fn number(self: *Parser) Error!Value {
        const sign: i64 = if (self.take('-')) -1 else 1;
        const whole = self.takeWhile(std.ascii.isDigit);
        if (!self.take('.')) return .{ .integer = sign * try parseDigits(whole, 15) };
        const fraction = self.takeWhile(std.ascii.isDigit);
        var thousandths = try parseDigits(fraction, 3);
        for (fraction.len..3) |_| thousandths *= 10;
        return .{ .decimal = sign * (try parseDigits(whole, 12) * 1000 + thousandths) };
    }

    /// Section 4.2.5.
    fn string(self: *Parser) Error![]const u8 {
        var text: std.ArrayList(u8) = .empty;
        while (!self.take('"')) {
            const is_escaped = self.take('\\');
            const byte = try self.printable();
            if (is_escaped and byte != '"' and byte != '\\') return error.Invalid;
            try self.scratch.append(&text, byte);
        }
        return text.items;
    }

    /// Section 4.2.7, which asks parsers to accept missing padding and non-zero pad bits.
    fn byteSequence(self: *Parser) Error![]const u8 {
        var bytes: std.ArrayList(u8) = .empty;
        var bits: u16 = 0;
        var bit_count: u4 = 0;
        const alphabet = &std.base64.standard_alphabet_chars;
        while (std.mem.indexOfScalar(u8, alphabet, self.peek())) |sextet| {
            self.rest = self.rest[1..];
            bits = bits << 6 | @as(u16, @intCast(sextet));
            bit_count += 6;
            if (bit_count < 8) continue;
            bit_count -= 8;
            try self.scratch.append(&bytes, @as(u8, @truncate(bits >> bit_count)));
        }
        self.skip("=");
        try self.expect(':');
        return if (bit_count == 6) error.Invalid else bytes.items;
    }

    /// Section 4.2.10.
    fn displayString(self: *Parser) Error![]const u8 {
        try self.expect('"');
        var text: std.ArrayList(u8) = .empty;
        while (!self.take('"')) {
            const byte = if (self.take('%'))
                try self.hexDigit() * 16 + try self.hexDigit()
            else
                try self.printable();
            try self.scratch.append(&text, byte);
        }
        return if (std.unicode.utf8ValidateSlice(text.items)) text.items else error.Invalid;
    }

    fn hexDigit(self: *Parser) Error!u8 {
        const digit = try self.printable();
        const digit_value = std.mem.indexOfScalar(u8, "0123456789abcdef", digit) orelse {
            return error.Invalid;
        };
        return @intCast(digit_value);
    }

    fn printable(self: *Parser) Error!u8 {
        const byte = self.peek();
        if (byte < 0x20 or byte > 0x7e) return error.Invalid;
        self.rest = self.rest[1..];
        return byte;
    }

    /// Return the next byte, or NUL at the end. NUL is valid nowhere in the grammar.
    fn peek(self: *const Parser) u8 {
        return if (self.rest.len > 0) self.rest[0] else 0;
    }

    fn take(self: *Parser, byte: u8) bool {
        if (self.peek() != byte) return false;
        self.rest = self.rest[1..];
        return true;
    }

    fn expect(self: *Parser, byte: u8) Error!void {
        if (!self.take(byte)) return error.Invalid;
    }

    fn skip(self: *Parser, bytes: []const u8) void {
        self.rest = std.mem.trimStart(u8, self.rest, bytes);
    }

    fn takeWhile(self: *Parser, comptime isWanted: fn (u8) bool) []const u8 {
        const start = self.rest;
        while (isWanted(self.peek())) self.rest = self.rest[1..];
        return start[0 .. start.len - self.rest.len];
    }
};

fn parseDigits(digits: []const u8, count_max: usize) error{Invalid}!i64 {
    if (digits.len > count_max) return error.Invalid;
    return @intCast(char_scan.parseDecimal(digits) orelse return error.Invalid);
}

fn isKeyByte(byte: u8) bool {
    return std.ascii.isLower(byte) or
        std.ascii.isDigit(byte) or
        std.mem.indexOfScalar(u8, "_-.*", byte) != null;
}

fn isTokenByte(byte: u8) bool {
    return char_scan.isTokenByte(byte) or byte == ':' or byte == '/';
}
