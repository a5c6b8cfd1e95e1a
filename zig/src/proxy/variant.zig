//! Which of the responses of one URL a request selects (RFC 9111 section 4.1).
//!
//! Owns: the key of a variant, made of the Vary marker that stands at the URL's primary key and of the
//! request's selecting fields in their normal form. The twin of neuro/http/caching/vary.py, neuro/cache/key.py
//! and, where the site compresses, of `Compression.reduce`. Never: what it is not sure of. A quoted
//! comma, a weight that breaks the grammar, a list too long: Python finds that variant, so the two never
//! disagree about a byte of the key, they only differ in speed. The same goes for fields that the origin
//! does not see as clients send them: their marker has no recipe (`MarkerPlan.body`).

const std = @import("std");
const asking = @import("../rules/implicit_vary.zig");
const scan = @import("../http/scan.zig");
const object_of = @import("../arena/object.zig");
const Site = @import("../rules/sites.zig").Site;
const Request = @import("../http/request.zig").Request;
const Slab = @import("../slab/slab.zig").Slab;
const Object = object_of.Object;
const Text = @import("head_writer.zig").Text;
const Unsure = @import("head_writer.zig").Unsure;

/// What a marker's body begins with; then the nonce, a blank, and the names joined by commas.
const marker_prefix = "1 ";
const marker_bytes_max = 1024;
const key_prefix = "vary:";
pub const value_bytes_max = 1024;
/// Of the names and values in a key; they stand in the marker's meta, too.
pub const suffix_bytes_max = 2048;
const member_count_max = 32;
const encoding_name = "accept-encoding";
/// Under which value of that field the copy in a coding is kept for all who accept it.
const shared_copies = [_]struct { coding: []const u8, value: []const u8 }{
    .{ .coding = "zstd", .value = "gzip,zstd" },
    .{ .coding = "br", .value = "br,gzip" },
    .{ .coding = "gzip", .value = "gzip" },
};

/// The LIVE object of the variant that the request selects, or null where Python has to look.
pub fn find(slab: *Slab, request: *const Request, site: *const Site, marker: *Object, primary: []const u8, out: []u8) ?*Object {
    if (hidesFields(request)) return null;
    const length = marker.bodyLength();
    if (length == 0 or length > marker_bytes_max or marker.isUnverified()) return null;
    const recipe = slab.chunkAt(marker, 0);
    if (recipe.len < length) return null;
    const text = recipe[0..@intCast(length)];
    var scratch: [value_bytes_max]u8 = undefined;
    const selects = std.mem.indexOf(u8, text, encoding_name) != null;
    const own = if (selects) normalValue(request, site.codings, encoding_name, &scratch) catch return null else null;
    var room: [shared_copies.len + 1]?[]const u8 = undefined;
    for (copiesFor(own, &room)) |encoding| {
        const key = writeKey(request, encoding, text, primary, out) catch return null;
        if (slab.find(slab.hashKey(key), key)) |object| return object;
    }
    return null;
}

/// The values of Accept-Encoding whose copies answer a request with this one, the best first.
fn copiesFor(own: ?[]const u8, room: []?[]const u8) []const ?[]const u8 {
    var count: usize = 0;
    if (own) |value| if (sharesCopies(value)) for (shared_copies) |copy| {
        if (std.mem.indexOf(u8, value, copy.coding) == null) continue;
        room[count] = copy.value;
        count += 1;
    };
    room[count] = own;
    return room[0 .. count + 1];
}

/// Whether a list in its normal form is one of those that browsers send: gzip, and nothing unusual beside it.
fn sharesCopies(value: []const u8) bool {
    var members = std.mem.splitScalar(u8, value, ',');
    while (members.next()) |member| {
        for ([_][]const u8{ "br", "deflate", "gzip", "zstd" }) |usual| {
            if (std.mem.eql(u8, member, usual)) break;
        } else return false;
    }
    return std.mem.indexOf(u8, value, "gzip") != null;
}

/// Whether Connection takes away fields, which the origin then did not see (RFC 9110 section 7.6.1).
fn hidesFields(request: *const Request) bool {
    if (!request.has(.connection)) return false;
    var lines = request.values(.connection);
    while (lines.next()) |line| {
        var list = scan.TokenList{ .rest = line };
        while (list.next()) |option| {
            for ([_][]const u8{ "keep-alive", "close", "te" }) |harmless| {
                if (scan.equalsIgnoringCase(option, harmless)) break;
            } else return true;
        }
    }
    return false;
}

fn writeKey(request: *const Request, encoding: ?[]const u8, recipe: []const u8, primary: []const u8, out: []u8) Unsure![]const u8 {
    if (!std.mem.startsWith(u8, recipe, marker_prefix)) return error.Unsure;
    const rest = recipe[marker_prefix.len..];
    const blank = std.mem.indexOfScalar(u8, rest, ' ') orelse return error.Unsure;
    var key = Text{ .out = out };
    try key.putAll(&.{ key_prefix, rest[0..blank], ":" });
    try putSuffix(&key, request, rest[blank + 1 ..], encoding);
    try key.putSized(primary);
    return key.written();
}

/// Each of the names, which are joined by commas, with its selecting value; `encoding` is that of Accept-Encoding.
pub fn putSuffix(key: *Text, request: *const Request, joined: []const u8, encoding: ?[]const u8) Unsure!void {
    var names = std.mem.splitScalar(u8, joined, ',');
    var scratch: [value_bytes_max]u8 = undefined;
    while (names.next()) |name| {
        try key.putSized(name);
        const selecting = if (std.mem.eql(u8, name, encoding_name)) encoding else try normalValue(request, &.{}, name, &scratch);
        if (selecting) |value| try key.putSized(value) else try key.put("-");
    }
}

/// The key under which a response in this content coding is kept; gives its suffix. The twin of `kept_values`.
pub fn putKeptKey(key: *Text, request: *const Request, site: *const Site, names: []const u8, coding: []const u8, nonce: u64, primary: []const u8) Unsure![]const u8 {
    var scratch: [value_bytes_max]u8 = undefined;
    var encoding = try normalValue(request, site.codings, encoding_name, &scratch);
    if (encoding) |own| if (sharesCopies(own)) for (shared_copies) |copy| {
        if (std.mem.eql(u8, copy.coding, coding) and std.mem.indexOf(u8, own, coding) != null) encoding = copy.value;
    };
    try key.put(key_prefix);
    try key.putNumber(nonce);
    try key.put(":");
    const start = key.at;
    try putSuffix(key, request, names, encoding);
    const suffix = key.written()[start..];
    try key.putSized(primary);
    return suffix;
}

/// The body of a marker.
pub fn putRecipe(out: *Text, nonce: u64, names: []const u8) Unsure!void {
    try out.put(marker_prefix);
    try out.putNumber(nonce);
    try out.putAll(&.{ " ", names });
}

/// Walks the names and values of a suffix.
pub const Selecting = struct {
    rest: []const u8,

    pub fn next(self: *Selecting) ?struct { name: []const u8, value: ?[]const u8 } {
        const name = self.takeSized() orelse return null;
        if (!std.mem.startsWith(u8, self.rest, "-")) return .{ .name = name, .value = self.takeSized() orelse return null };
        self.rest = self.rest[1..];
        return .{ .name = name, .value = null };
    }

    fn takeSized(self: *Selecting) ?[]const u8 {
        const colon = std.mem.indexOfScalar(u8, self.rest, ':') orelse return null;
        const length = scan.parseDecimal(self.rest[0..colon]) orelse return null;
        if (length > self.rest.len - colon - 1) return null;
        defer self.rest = self.rest[colon + 1 + length ..];
        return self.rest[colon + 1 ..][0..length];
    }
};

/// Null: it is no variant's key.
pub fn nonceOf(key: []const u8) ?u64 {
    if (!std.mem.startsWith(u8, key, key_prefix)) return null;
    return std.fmt.parseInt(u64, std.mem.sliceTo(key[key_prefix.len..], ':'), 10) catch null;
}

/// The value of Accept-Encoding under which a variant is kept, if by any.
pub fn codingsOf(key: []const u8) ?[]const u8 {
    _ = nonceOf(key) orelse return null;
    var pairs = Selecting{ .rest = key[(std.mem.indexOfScalarPos(u8, key, key_prefix.len, ':') orelse return null) + 1 ..] };
    while (pairs.next()) |pair| if (std.mem.eql(u8, pair.name, encoding_name)) return pair.value;
    return null;
}

/// The selecting value of one field; null where the request has no such field.
pub fn normalValue(request: *const Request, codings: []const []const u8, name: []const u8, out: []u8) Unsure!?[]const u8 {
    var plain: [value_bytes_max]u8 = undefined;
    const joined = try joinValues(request, name, &plain);
    const is_encoding = std.mem.eql(u8, name, encoding_name);
    if (is_encoding and codings.len > 0) {
        // A client may want what the origin sent (RFC 9111 section 5.2.1.6): Python reads that.
        var wishes = request.values(.cache_control);
        while (request.has(.cache_control)) {
            if (std.ascii.findIgnoreCase(wishes.next() orelse break, "no-transform") != null) return error.Unsure;
        }
        // The site's own coding stands in for whatever the client wrote.
        const members = try Members.read(joined orelse "");
        const chosen = try members.choose(codings) orelse return null;
        var text = Text{ .out = out };
        try text.put(chosen);
        return text.written();
    }
    const value = joined orelse return null;
    if (is_encoding or std.mem.eql(u8, name, "accept-language")) {
        const members = try Members.read(value);
        return try members.write(out, is_encoding);
    }
    var text = Text{ .out = out };
    const readers = if (std.mem.eql(u8, name, "accept")) asking.findReaders(value) else null;
    try text.put(readers orelse value);
    return text.written();
}

/// All members of all lines of a name, trimmed and joined by commas; null where there is no such line.
pub fn joinValues(request: *const Request, name: []const u8, out: []u8) Unsure!?[]const u8 {
    const bytes = request.head.bytes;
    var text = Text{ .out = out };
    var is_present = false;
    for (request.head.fields) |field| {
        if (!scan.equalsIgnoringCase(field.name(bytes), name)) continue;
        is_present = true;
        const value = field.value(bytes);
        // A quote may hide a comma.
        if (std.mem.indexOfScalar(u8, value, '"') != null) return error.Unsure;
        var parts = std.mem.splitScalar(u8, value, ',');
        while (parts.next()) |part| {
            const member = scan.trim(part);
            if (member.len > 0) try text.putMember(member);
        }
    }
    return if (is_present) text.written() else null;
}

const Member = struct { item: []const u8, weight: u16 };

/// Weighted members (RFC 9110 section 12.4.2), each item once; weights in thousandths.
const Members = struct {
    lowered: [value_bytes_max]u8 = undefined,
    lowered_length: usize = 0,
    items: [member_count_max]struct { start: u16, length: u16, weight: u16 } = undefined,
    count: usize = 0,

    fn at(self: *const Members, index: usize) Member {
        const entry = self.items[index];
        return .{ .item = self.lowered[entry.start..][0..entry.length], .weight = entry.weight };
    }

    fn weightOf(self: *const Members, item: []const u8) ?u16 {
        for (0..self.count) |index| {
            if (std.mem.eql(u8, self.at(index).item, item)) return self.at(index).weight;
        }
        return null;
    }

    fn read(list: []const u8) Unsure!Members {
        var self = Members{ .lowered_length = list.len };
        for (list, self.lowered[0..list.len]) |byte, *lower| lower.* = std.ascii.toLower(byte);
        if (list.len == 0) return self;
        var parts = std.mem.splitScalar(u8, self.lowered[0..list.len], ',');
        while (parts.next()) |part| {
            var pieces = std.mem.splitScalar(u8, part, ';');
            const item = scan.trim(pieces.first());
            var weight: u16 = 1000;
            if (pieces.next()) |parameter| weight = try parseWeight(scan.trim(parameter));
            if (pieces.next() != null or item.len == 0 or self.count == self.items.len) return error.Unsure;
            if (isOldName(item)) return error.Unsure;
            if (self.weightOf(item) != null) return error.Unsure;
            const start = @intFromPtr(item.ptr) - @intFromPtr(&self.lowered);
            self.items[self.count] = .{ .start = @intCast(start), .length = @intCast(item.len), .weight = weight };
            self.count += 1;
        }
        return self;
    }

    /// The coding of the site that has the highest weight, the site's order deciding among equals;
    /// null for plain bytes.
    fn choose(self: *const Members, codings: []const []const u8) Unsure!?[]const u8 {
        const anything = self.weightOf("*") orelse 0;
        var best: ?[]const u8 = null;
        var best_weight: u16 = 0;
        for (codings) |coding| {
            const weight = self.weightOf(coding) orelse anything;
            if (weight > best_weight) {
                best = coding;
                best_weight = weight;
            }
        }
        return if (best_weight >= self.weightOf("identity") orelse 0) best else null;
    }

    /// Sorted, without needless weights; refused items stay out where silence says the same.
    fn write(self: *const Members, out: []u8, omits_refused: bool) Unsure![]const u8 {
        var room: [value_bytes_max]u8 = undefined;
        var scratch = Text{ .out = &room };
        var texts: [member_count_max][]const u8 = undefined;
        var count: usize = 0;
        const has_star = self.weightOf("*") != null;
        for (0..self.count) |index| {
            const member = self.at(index);
            const is_special = std.mem.eql(u8, member.item, "*") or std.mem.eql(u8, member.item, "identity");
            if (omits_refused and member.weight == 0 and !is_special and !has_star) continue;
            const start = scratch.at;
            try scratch.put(member.item);
            if (member.weight != 1000) try putWeight(&scratch, member.weight);
            texts[count] = scratch.out[start..scratch.at];
            count += 1;
        }
        std.sort.insertion([]const u8, texts[0..count], {}, isBefore);
        var text = Text{ .out = out };
        for (texts[0..count]) |entry| try text.putMember(entry);
        return text.written();
    }
};

/// Of gzip and compress (RFC 9110 section 8.4.1): Python knows them.
fn isOldName(item: []const u8) bool {
    return std.mem.eql(u8, item, "x-gzip") or std.mem.eql(u8, item, "x-compress");
}

fn isBefore(_: void, left: []const u8, right: []const u8) bool {
    return std.mem.order(u8, left, right) == .lt;
}

fn putWeight(text: *Text, weight: u16) Unsure!void {
    try text.put(";q=0");
    if (weight == 0) return;
    const digits = [3]u8{ '0' + @as(u8, @intCast(weight / 100)), '0' + @as(u8, @intCast(weight / 10 % 10)), '0' + @as(u8, @intCast(weight % 10)) };
    try text.put(".");
    try text.put(std.mem.trimEnd(u8, &digits, "0"));
}

/// "q=" and a qvalue, to the letter.
fn parseWeight(parameter: []const u8) Unsure!u16 {
    if (!std.mem.startsWith(u8, parameter, "q=")) return error.Unsure;
    const text = parameter[2..];
    if (text.len == 0 or text.len > 5 or (text[0] != '0' and text[0] != '1')) return error.Unsure;
    if (text.len > 1 and text[1] != '.') return error.Unsure;
    var weight: u16 = text[0] - '0';
    for (0..3) |index| {
        const digit = if (index + 2 < text.len) text[index + 2] else '0';
        if (digit < '0' or digit > '9') return error.Unsure;
        weight = weight * 10 + (digit - '0');
    }
    return if (weight > 1000) error.Unsure else weight;
}

fn expectWritten(list: []const u8, omits_refused: bool, expected: ?[]const u8) !void {
    var out: [value_bytes_max]u8 = undefined;
    const members = Members.read(list) catch return std.testing.expectEqual(null, expected);
    try std.testing.expectEqualStrings(expected.?, try members.write(&out, omits_refused));
}

test "weighted lists have one normal form" {
    try expectWritten("gzip, br", true, "br,gzip");
    try expectWritten("BR;q=1.0,gzip;q=0.500 , zstd;q=0", true, "br,gzip;q=0.5");
    try expectWritten("gzip;q=0,*;q=0.001", true, "*;q=0.001,gzip;q=0");
    try expectWritten("identity;q=0", true, "identity;q=0");
    try expectWritten("de;q=0,en", false, "de;q=0,en");
    try expectWritten("", true, "");
    for ([_][]const u8{ "a;q=2", "a;q=1.001", "a;q=.5", "a;x=1", "a;q=1;b", "a,a", ";q=1", "a;q=0.1234" }) |odd| {
        try expectWritten(odd, true, null);
    }
}

test "the site's coding is the one that the client likes best" {
    const codings = [_][]const u8{ "br", "gzip" };
    for ([_]struct { []const u8, ?[]const u8 }{
        .{ "gzip, br", "br" },                     .{ "gzip, br;q=0.5", "gzip" }, .{ "", null },
        .{ "identity, gzip;q=0.5", null },         .{ "*", "br" },                .{ "*;q=0.5,br;q=0", "gzip" },
        .{ "identity;q=0.5, gzip;q=0.5", "gzip" }, .{ "deflate", null },          .{ "gzip;q=0", null },
    }) |case| {
        const chosen = try (try Members.read(case[0])).choose(&codings);
        if (case[1]) |wanted| try std.testing.expectEqualStrings(wanted, chosen.?) else try std.testing.expect(chosen == null);
    }
}
