//! An ordered list of header lines, and the syntax of list values (RFC 9110 section 5).
//!
//! Lines keep their order and their duplicates, which a cache must detect (RFC 9111 section 4.2.1).
//! Every name that is passed to a lookup must be lowercase.

const std = @import("std");
const sys = @import("../sys.zig");
const date = @import("date.zig");
const char_scan = @import("char_scan.zig");
const Lines = @import("response_parser.zig").Lines;
const Scratch = @import("scratch.zig").Scratch;

pub const Header = struct {
    name: []const u8,
    value: []const u8,

    pub fn is(self: Header, name: []const u8) bool {
        return char_scan.equalsIgnoringCase(self.name, name);
    }
};

pub const Headers = struct {
    lines: []const Header = &.{},

    pub const Wire = []const Header;

    pub fn fromWire(_: std.mem.Allocator, lines: Wire) Headers {
        return .{ .lines = lines };
    }

    pub fn toWire(self: Headers) Wire {
        return self.lines;
    }

    /// Split lines that each end in CRLF, as the response parser and the slab hold them.
    pub fn parse(scratch: *Scratch, text: []const u8) Scratch.Error!Headers {
        var lines = std.ArrayList(Header).initBuffer(
            try scratch.alloc(Header, std.mem.countScalar(u8, text, '\n')),
        );
        var rest = Lines{ .rest = text };
        while (rest.next()) |line| {
            try lines.appendBounded(.{ .name = line.name, .value = line.value });
        }
        return .{ .lines = lines.items };
    }

    /// Return the lines as HTTP/1.1 text.
    pub fn serialize(self: Headers, scratch: *Scratch) Scratch.Error![]u8 {
        var length: usize = 0;
        for (self.lines) |line| length += line.name.len + line.value.len + ": \r\n".len;
        var text = std.ArrayList(u8).initBuffer(try scratch.alloc(u8, length));
        for (self.lines) |line| {
            inline for (.{ line.name, ": ", line.value, "\r\n" }) |part| {
                text.appendSliceAssumeCapacity(part);
            }
        }
        return text.items;
    }

    pub fn has(self: Headers, name: []const u8) bool {
        return self.first(name) != null;
    }

    pub fn first(self: Headers, name: []const u8) ?[]const u8 {
        var all = self.values(name);
        return all.next();
    }

    /// Return the value of a header that occurs exactly once.
    pub fn single(self: Headers, name: []const u8) ?[]const u8 {
        var all = self.values(name);
        const value = all.next();
        return if (all.next() == null) value else null;
    }

    /// Return a date header in Unix seconds, or null if it is absent, repeated or invalid.
    pub fn singleDate(self: Headers, name: []const u8, now_s: i64) ?i64 {
        return date.parseSigned(self.single(name) orelse return null, now_s);
    }

    /// Return all values of a header joined by ", " (section 5.3), or null if it is absent.
    pub fn combined(self: Headers, scratch: *Scratch, name: []const u8) Scratch.Error!?[]const u8 {
        if (self.single(name)) |value| return value;
        const parts = try collect(scratch, self.values(name));
        return if (parts.len == 0) null else try scratch.join(", ", parts);
    }

    pub fn values(self: Headers, name: []const u8) ValueIterator {
        return .{ .rest = self.lines, .name = name };
    }

    /// Iterate over the members of a list header, across all its lines.
    pub fn members(self: Headers, name: []const u8) MemberIterator {
        return .{ .values = self.values(name) };
    }

    /// Whether a list header has the lowercase `member`, in any case.
    pub fn hasMember(self: Headers, name: []const u8, member: []const u8) bool {
        var all = self.members(name);
        while (all.next()) |other| {
            if (char_scan.equalsIgnoringCase(other, member)) return true;
        }
        return false;
    }

    /// Whether the name of any line is in `set`.
    pub fn hasAny(self: Headers, set: anytype) bool {
        for (self.lines) |line| {
            if (set.has(line.name)) return true;
        }
        return false;
    }

    /// Return the lines whose names are in none of `sets`, a tuple of `NameSet` or `staticNames`.
    pub fn without(self: Headers, scratch: *Scratch, sets: anytype) Scratch.Error!Headers {
        return self.filter(scratch, sets, false);
    }

    /// Return the lines whose names are in one of `sets`.
    pub fn only(self: Headers, scratch: *Scratch, sets: anytype) Scratch.Error!Headers {
        return self.filter(scratch, sets, true);
    }

    /// The lines are copied only if one of them is dropped.
    fn filter(
        self: Headers,
        scratch: *Scratch,
        sets: anytype,
        keeps_listed: bool,
    ) Scratch.Error!Headers {
        const dropped = for (self.lines, 0..) |line, index| {
            if (isListed(sets, line.name) != keeps_listed) break index;
        } else return self;
        var kept = std.ArrayList(Header).initBuffer(try scratch.alloc(Header, self.lines.len - 1));
        kept.appendSliceAssumeCapacity(self.lines[0..dropped]);
        for (self.lines[dropped + 1 ..]) |line| {
            if (isListed(sets, line.name) == keeps_listed) kept.appendAssumeCapacity(line);
        }
        return .{ .lines = kept.items };
    }

    fn isListed(sets: anytype, name: []const u8) bool {
        inline for (sets) |set| {
            if (set.has(name)) return true;
        }
        return false;
    }

    /// Return the lines of each name in `set`, in the order of the set. One lookup per name would
    /// take quadratic time.
    pub fn groupBy(
        self: Headers,
        scratch: *Scratch,
        set: NameSet,
    ) Scratch.Error![]std.ArrayList(Header) {
        const groups = try scratch.alloc(std.ArrayList(Header), set.names.len);
        @memset(groups, .empty);
        for (self.lines) |line| {
            try scratch.append(&groups[set.find(line.name) orelse continue], line);
        }
        return groups;
    }

    pub fn extend(self: Headers, scratch: *Scratch, more: []const Header) Scratch.Error!Headers {
        if (more.len == 0) return self;
        const lines = try scratch.alloc(Header, self.lines.len + more.len);
        @memcpy(lines[0..self.lines.len], self.lines);
        @memcpy(lines[self.lines.len..], more);
        return .{ .lines = lines };
    }

    /// Return the list with exactly one line of this name, in place of the first or else at the
    /// end.
    pub fn replace(self: Headers, scratch: *Scratch, new: Header) Scratch.Error!Headers {
        var lines = std.ArrayList(Header).initBuffer(try scratch.alloc(Header, self.lines.len + 1));
        var is_placed = false;
        for (self.lines) |line| {
            const is_replaced = std.ascii.eqlIgnoreCase(line.name, new.name);
            if (!is_replaced or !is_placed) {
                lines.appendAssumeCapacity(if (is_replaced) new else line);
            }
            is_placed = is_placed or is_replaced;
        }
        if (!is_placed) lines.appendAssumeCapacity(new);
        return .{ .lines = lines.items };
    }
};

pub const ValueIterator = struct {
    rest: []const Header,
    name: []const u8,

    pub fn next(self: *ValueIterator) ?[]const u8 {
        while (self.rest.len > 0) {
            const line = self.rest[0];
            self.rest = self.rest[1..];
            sys.assertNotPoisoned(line.value);
            if (std.ascii.eqlIgnoreCase(line.name, self.name)) return line.value;
        }
        return null;
    }
};

pub const MemberIterator = struct {
    values: ValueIterator,
    list: ListIterator = .{ .rest = "" },

    pub fn next(self: *MemberIterator) ?[]const u8 {
        while (true) {
            if (self.list.next()) |member| return member;
            self.list.rest = self.values.next() orelse return null;
        }
    }
};

/// An iterator over the trimmed, non-empty members of a comma-separated list (sections 5.6.1 and
/// 5.6.4). Quoted commas do not separate, and an unterminated quote extends to the end.
pub const ListIterator = struct {
    rest: []const u8,

    pub fn next(self: *ListIterator) ?[]const u8 {
        while (self.rest.len > 0) {
            const end = findComma(self.rest);
            const member = char_scan.trim(self.rest[0..end]);
            self.rest = self.rest[@min(end + 1, self.rest.len)..];
            if (member.len > 0) return member;
        }
        return null;
    }

    fn findComma(text: []const u8) usize {
        var is_quoted = false;
        var at: usize = 0;
        while (at < text.len) : (at += 1) switch (text[at]) {
            '"' => is_quoted = !is_quoted,
            '\\' => at += @intFromBool(is_quoted),
            ',' => if (!is_quoted) return at,
            else => {},
        };
        return text.len;
    }
};

/// Return all strings of an iterator.
pub fn collect(scratch: *Scratch, iterator: anytype) Scratch.Error![][]const u8 {
    var rest = iterator;
    var count: usize = 0;
    while (rest.next()) |_| count += 1;
    const items = try scratch.alloc([]const u8, count);
    rest = iterator;
    for (items) |*item| item.* = rest.next().?;
    return items;
}

/// A set of header names that is known only at run time.
pub const NameSet = struct {
    /// Lowercase, sorted and without duplicates.
    names: []const []const u8 = &.{},

    /// Return the union of lists of names.
    pub fn init(scratch: *Scratch, lists: []const []const []const u8) Scratch.Error!NameSet {
        var all: std.ArrayList([]const u8) = .empty;
        for (lists) |list| {
            for (list) |name| try scratch.append(&all, try scratch.lower(name));
        }
        sort(all.items);
        var count: usize = 0;
        for (all.items) |name| {
            if (count > 0 and std.mem.eql(u8, all.items[count - 1], name)) continue;
            all.items[count] = name;
            count += 1;
        }
        return .{ .names = all.items[0..count] };
    }

    /// Whether the set has `name`, in any case.
    pub fn has(self: NameSet, name: []const u8) bool {
        return self.find(name) != null;
    }

    /// Return the position of `name`, in any case.
    pub fn find(self: NameSet, name: []const u8) ?usize {
        return std.sort.binarySearch([]const u8, self.names, name, std.ascii.orderIgnoreCase);
    }
};

/// Return a constant set of names, whose `has` ignores case.
pub fn staticNames(
    comptime names: []const []const u8,
) std.StaticStringMapWithEql(void, std.static_string_map.eqlAsciiIgnoreCase) {
    return comptime set: {
        var entries: [names.len]struct { []const u8 } = undefined;
        for (names, &entries) |name, *entry| entry.* = .{name};
        break :set .initComptime(entries);
    };
}

/// Sort strings by their bytes.
pub fn sort(texts: [][]const u8) void {
    std.sort.heap([]const u8, texts, {}, isBefore);
}

fn isBefore(_: void, left: []const u8, right: []const u8) bool {
    return std.mem.order(u8, left, right) == .lt;
}

/// Return the position of `text` in `texts`, compared byte for byte.
pub fn indexOf(texts: []const []const u8, text: []const u8) ?usize {
    for (texts, 0..) |other, index| {
        if (std.mem.eql(u8, other, text)) return index;
    }
    return null;
}

/// Whether every one of `wanted` is in `texts`.
pub fn containsAll(texts: []const []const u8, wanted: []const []const u8) bool {
    for (wanted) |text| {
        if (indexOf(texts, text) == null) return false;
    }
    return true;
}

/// Split `text` at the first `separator`. The second part is null if there is none.
pub fn partition(text: []const u8, separator: u8) struct { []const u8, ?[]const u8 } {
    const at = std.mem.indexOfScalar(u8, text, separator) orelse return .{ text, null };
    return .{ text[0..at], text[at + 1 ..] };
}

/// Whether `text` starts with any of `prefixes`, ignoring case.
pub fn startsWithAny(text: []const u8, prefixes: []const []const u8) bool {
    for (prefixes) |prefix| {
        if (std.ascii.startsWithIgnoreCase(text, prefix)) return true;
    }
    return false;
}

/// Parse one or more digits. A number that does not fit `T` gives its largest value.
pub fn parseSaturating(comptime T: type, digits: []const u8) ?T {
    var value: T = 0;
    for (digits) |digit| {
        if (!std.ascii.isDigit(digit)) return null;
        value = value *| 10 +| (digit - '0');
    }
    return if (digits.len > 0) value else null;
}
