//! Selects the cached variant of a URL for a request (Vary, RFC 9111 section 4.1).
//!
//! A variant's key combines the Vary marker stored at the primary key with the request's normalized
//! selecting headers. Mirrors neuro/http/caching/vary.py, neuro/cache/key.py and, for sites that
//! compress, `Compression.reduce`.
//!
//! Anything ambiguous, such as a quoted comma, a malformed weight or a very long list, falls back
//! to Python, so the two implementations never produce different keys. So do headers that are
//! rewritten before they reach the origin: their marker has no recipe (`MarkerPlan.body`).

const std = @import("std");
const implicit_vary = @import("../rules/implicit_vary.zig");
const scan = @import("../http/char_scan.zig");
const object_of = @import("../arena/object_layout.zig");
const Site = @import("../rules/site_table.zig").Site;
const Request = @import("../http/request_semantics.zig").Request;
const Slab = @import("../slab/slab.zig").Slab;
const Object = object_of.Object;
const Text = @import("head_writer.zig").Text;
const Unsupported = @import("head_writer.zig").Unsupported;

/// Prefix of a marker's body. The nonce, a space and the comma-separated header names follow.
const marker_prefix = "1 ";
const marker_bytes_max = 1024;
const key_prefix = "vary:";
pub const value_bytes_max = 1024;
/// Limit on the header names and values in a key. The marker's metadata stores them too.
pub const suffix_bytes_max = 2048;
const member_count_max = 32;
const encoding_name = "accept-encoding";
/// For each coding, the Accept-Encoding value under which one copy is shared by all clients that
/// accept it.
const shared_copies = [_]struct { coding: []const u8, value: []const u8 }{
    .{ .coding = "zstd", .value = "gzip,zstd" },
    .{ .coding = "br", .value = "br,gzip" },
    .{ .coding = "gzip", .value = "gzip" },
};

/// Return the LIVE variant that the request selects, or null to leave the lookup to Python.
pub fn find(slab: *Slab, request: *const Request, site: *const Site, marker: *Object, primary: []const u8, out: []u8) ?*Object {
    if (hidesHeaders(request)) return null;
    const length = marker.bodyLength();
    if (length == 0 or length > marker_bytes_max or marker.isUnverified()) return null;
    const recipe = slab.chunkAt(marker, 0);
    if (recipe.len < length) return null;
    const text = recipe[0..@intCast(length)];
    if (!site.key.isSelectedBy(text[1 + (std.mem.lastIndexOfScalar(u8, text, ' ') orelse return null) ..])) return null;
    var scratch: [value_bytes_max]u8 = undefined;
    const selects = std.mem.indexOf(u8, text, encoding_name) != null;
    const own = if (selects) normalValue(request, site.codings, encoding_name, &scratch) catch return null else null;
    var storage: [shared_copies.len + 1]?[]const u8 = undefined;
    for (copiesFor(own, &storage)) |encoding| {
        const key = writeKey(request, encoding, text, primary, out) catch return null;
        if (slab.find(slab.hashKey(key), key)) |object| return object;
    }
    return null;
}

/// Return the Accept-Encoding values whose variants can serve a request with `own`, best first.
fn copiesFor(own: ?[]const u8, storage: []?[]const u8) []const ?[]const u8 {
    var count: usize = 0;
    if (own) |value| if (sharesCopies(value)) for (shared_copies) |copy| {
        if (std.mem.indexOf(u8, value, copy.coding) == null) continue;
        storage[count] = copy.value;
        count += 1;
    };
    storage[count] = own;
    return storage[0 .. count + 1];
}

/// Whether a normalized Accept-Encoding is typical of browsers: gzip, plus only common codings.
fn sharesCopies(value: []const u8) bool {
    var members = std.mem.splitScalar(u8, value, ',');
    while (members.next()) |member| {
        for ([_][]const u8{ "br", "deflate", "gzip", "zstd" }) |usual| {
            if (std.mem.eql(u8, member, usual)) break;
        } else return false;
    }
    return std.mem.indexOf(u8, value, "gzip") != null;
}

/// Whether Connection names hop-by-hop headers that the origin would not see (RFC 9110 section
/// 7.6.1).
fn hidesHeaders(request: *const Request) bool {
    if (!request.has(.connection)) return false;
    var lines = request.values(.connection);
    while (lines.next()) |line| {
        var list = scan.TokenList{ .rest = line };
        while (list.next()) |option| {
            for ([_][]const u8{ "keep-alive", "close", "te" }) |ordinary| {
                if (scan.equalsIgnoringCase(option, ordinary)) break;
            } else return true;
        }
    }
    return false;
}

fn writeKey(request: *const Request, encoding: ?[]const u8, recipe: []const u8, primary: []const u8, out: []u8) Unsupported![]const u8 {
    if (!std.mem.startsWith(u8, recipe, marker_prefix)) return error.Unsupported;
    const rest = recipe[marker_prefix.len..];
    const blank = std.mem.indexOfScalar(u8, rest, ' ') orelse return error.Unsupported;
    var key = Text{ .out = out };
    try key.putAll(&.{ key_prefix, rest[0..blank], ":" });
    try putSuffix(&key, request, rest[blank + 1 ..], encoding);
    try key.putSized(primary);
    return key.written();
}

/// Write each comma-separated header name with its normalized value. `encoding` is the value for
/// Accept-Encoding.
pub fn putSuffix(key: *Text, request: *const Request, joined: []const u8, encoding: ?[]const u8) Unsupported!void {
    var names = std.mem.splitScalar(u8, joined, ',');
    var scratch: [value_bytes_max]u8 = undefined;
    while (names.next()) |name| {
        try key.putSized(name);
        const selecting = if (std.mem.eql(u8, name, encoding_name)) encoding else try normalValue(request, &.{}, name, &scratch);
        if (selecting) |value| try key.putSized(value) else try key.put("-");
    }
}

/// Write the key under which a response in `coding` is stored, and return its suffix. Mirrored in
/// neuro/cache/variants.py.
pub fn putStorageKey(key: *Text, request: *const Request, site: *const Site, names: []const u8, coding: []const u8, nonce: u64, primary: []const u8) Unsupported![]const u8 {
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

/// Write the body of a Vary marker.
pub fn putRecipe(out: *Text, nonce: u64, names: []const u8) Unsupported!void {
    try out.put(marker_prefix);
    try out.putNumber(nonce);
    try out.putAll(&.{ " ", names });
}

/// Iterator over the header names and values in a key suffix.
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

/// Return the nonce in a variant key, or null for any other key.
pub fn nonceOf(key: []const u8) ?u64 {
    if (!std.mem.startsWith(u8, key, key_prefix)) return null;
    return std.fmt.parseInt(u64, std.mem.sliceTo(key[key_prefix.len..], ':'), 10) catch null;
}

/// Return the Accept-Encoding value in a variant key, if any.
pub fn codingsOf(key: []const u8) ?[]const u8 {
    _ = nonceOf(key) orelse return null;
    var pairs = Selecting{ .rest = key[(std.mem.indexOfScalarPos(u8, key, key_prefix.len, ':') orelse return null) + 1 ..] };
    while (pairs.next()) |pair| if (std.mem.eql(u8, pair.name, encoding_name)) return pair.value;
    return null;
}

/// Return the normalized value of a selecting header, or null if it is absent.
pub fn normalValue(request: *const Request, codings: []const []const u8, name: []const u8, out: []u8) Unsupported!?[]const u8 {
    var plain: [value_bytes_max]u8 = undefined;
    const joined = try joinValues(request, name, &plain);
    const is_encoding = std.mem.eql(u8, name, encoding_name);
    if (is_encoding and codings.len > 0) {
        // Python handles no-transform (RFC 9111 section 5.2.1.6).
        var directives = request.values(.cache_control);
        while (request.has(.cache_control)) {
            if (std.ascii.findIgnoreCase(directives.next() orelse break, "no-transform") != null) return error.Unsupported;
        }
        // The site's chosen coding replaces the client's value.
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
    const readers = if (std.mem.eql(u8, name, "accept")) implicit_vary.feedReaderAccept(value) else null;
    try text.put(readers orelse value);
    return text.written();
}

/// Return the trimmed members of all lines of a header, joined by commas, or null if it is absent.
pub fn joinValues(request: *const Request, name: []const u8, out: []u8) Unsupported!?[]const u8 {
    const bytes = request.head.bytes;
    var text = Text{ .out = out };
    var is_present = false;
    for (request.head.headers) |header| {
        if (!scan.equalsIgnoringCase(header.name(bytes), name)) continue;
        is_present = true;
        const value = header.value(bytes);
        // A quote may hide a comma.
        if (std.mem.indexOfScalar(u8, value, '"') != null) return error.Unsupported;
        var parts = std.mem.splitScalar(u8, value, ',');
        while (parts.next()) |part| {
            const member = scan.trim(part);
            if (member.len > 0) try text.putMember(member);
        }
    }
    return if (is_present) text.written() else null;
}

const Member = struct { item: []const u8, weight: u16 };

/// A weighted list (RFC 9110 section 12.4.2) without duplicates. Weights are in thousandths.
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

    fn read(list: []const u8) Unsupported!Members {
        var self = Members{ .lowered_length = list.len };
        for (list, self.lowered[0..list.len]) |byte, *lower| lower.* = std.ascii.toLower(byte);
        if (list.len == 0) return self;
        var parts = std.mem.splitScalar(u8, self.lowered[0..list.len], ',');
        while (parts.next()) |part| {
            var pieces = std.mem.splitScalar(u8, part, ';');
            const item = scan.trim(pieces.first());
            var weight: u16 = 1000;
            if (pieces.next()) |parameter| weight = try parseWeight(scan.trim(parameter));
            if (pieces.next() != null or item.len == 0 or self.count == self.items.len) return error.Unsupported;
            if (isOldName(item)) return error.Unsupported;
            if (self.weightOf(item) != null) return error.Unsupported;
            const start = @intFromPtr(item.ptr) - @intFromPtr(&self.lowered);
            self.items[self.count] = .{ .start = @intCast(start), .length = @intCast(item.len), .weight = weight };
            self.count += 1;
        }
        return self;
    }

    /// Return the site coding with the highest weight, or null for identity. The site's order
    /// breaks ties.
    fn choose(self: *const Members, codings: []const []const u8) Unsupported!?[]const u8 {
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

    /// Write the list sorted and without default weights. Optionally omit q=0 items whose absence
    /// means the same.
    fn write(self: *const Members, out: []u8, omits_rejected: bool) Unsupported![]const u8 {
        var storage: [value_bytes_max]u8 = undefined;
        var scratch = Text{ .out = &storage };
        var texts: [member_count_max][]const u8 = undefined;
        var count: usize = 0;
        const has_star = self.weightOf("*") != null;
        for (0..self.count) |index| {
            const member = self.at(index);
            const is_special = std.mem.eql(u8, member.item, "*") or std.mem.eql(u8, member.item, "identity");
            if (omits_rejected and member.weight == 0 and !is_special and !has_star) continue;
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

/// Whether `item` is a legacy alias of gzip or compress (RFC 9110 section 8.4.1), which Python
/// handles.
fn isOldName(item: []const u8) bool {
    return std.mem.eql(u8, item, "x-gzip") or std.mem.eql(u8, item, "x-compress");
}

fn isBefore(_: void, left: []const u8, right: []const u8) bool {
    return std.mem.order(u8, left, right) == .lt;
}

fn putWeight(text: *Text, weight: u16) Unsupported!void {
    try text.put(";q=0");
    if (weight == 0) return;
    const digits = [3]u8{ '0' + @as(u8, @intCast(weight / 100)), '0' + @as(u8, @intCast(weight / 10 % 10)), '0' + @as(u8, @intCast(weight % 10)) };
    try text.put(".");
    try text.put(std.mem.trimEnd(u8, &digits, "0"));
}

/// Parse "q=" and a qvalue strictly.
fn parseWeight(parameter: []const u8) Unsupported!u16 {
    if (!std.mem.startsWith(u8, parameter, "q=")) return error.Unsupported;
    const text = parameter[2..];
    if (text.len == 0 or text.len > 5 or (text[0] != '0' and text[0] != '1')) return error.Unsupported;
    if (text.len > 1 and text[1] != '.') return error.Unsupported;
    var weight: u16 = text[0] - '0';
    for (0..3) |index| {
        const digit = if (index + 2 < text.len) text[index + 2] else '0';
        if (digit < '0' or digit > '9') return error.Unsupported;
        weight = weight * 10 + (digit - '0');
    }
    return if (weight > 1000) error.Unsupported else weight;
}

fn expectWritten(list: []const u8, omits_rejected: bool, expected: ?[]const u8) !void {
    var out: [value_bytes_max]u8 = undefined;
    const members = Members.read(list) catch return std.testing.expectEqual(null, expected);
    try std.testing.expectEqualStrings(expected.?, try members.write(&out, omits_rejected));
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

test "the site coding with the highest weight is chosen" {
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
