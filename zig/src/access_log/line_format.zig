//! The formats of the access log. Text from clients is escaped to prevent log injection, and the
//! signatures of signed URLs are redacted.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const causes = @import("causes.zig");
const date = @import("../http/date.zig");
const Entry = @import("records.zig").Entry;
const Scratch = @import("../http/scratch.zig").Scratch;
const Writer = std.Io.Writer;

/// The texts of a record have less than 8 KiB, and a byte takes up to 6 in JSON. The rest is for
/// a suggested setting, which repeats the path.
pub const line_bytes_max = 80 << 10;

pub const Format = enum { combined, json };
/// How much of a client's address is logged. `network` keeps the /24 or /48.
pub const Clients = enum { full, network, none };

pub const Options = struct {
    clients: Clients = .full,
    /// The codes that `Template.reason` in rules/action.zig indexes.
    synthetic_reasons: []const []const u8 = &.{},
};

const protocols = [_][]const u8{ "HTTP/1.0", "HTTP/1.1", "HTTP/2.0", "HTTP/3.0" };
/// For each outcome: the cache status, and the reason if there is no note.
const outcomes = [abi_types.outcome_count][2][]const u8{
    .{ "HIT", "fresh" },
    .{ "MISS", "-" },
    .{ "REVALIDATED", "-" },
    .{ "STALE", "stale-while-revalidate" },
    .{ "COLLAPSED", "-" },
    .{ "BYPASS", "-" },
    .{ "ERROR", "bad-request" },
    .{ "OBJECT", "object-api" },
    .{ "PREFETCHED", "fresh" },
};

/// An entry with the values that all formats derive from it.
pub const Line = struct {
    entry: *const Entry,
    client: []const u8,
    target: []const u8,
    referer: []const u8,
    reason: []const u8,
    fix: []const u8,
    duration_us: u64,

    pub fn init(scratch: *Scratch, entry: *const Entry, options: Options) !Line {
        const access = &entry.access;
        // The field saturates at 71 minutes, which long downloads and WebSockets exceed.
        const is_saturated = access.duration_us == std.math.maxInt(u32);
        const elapsed_us = if (is_saturated) access.time_us -| entry.head.received_us else 0;
        const target = try hideSignatures(scratch, entry.texts.target);
        return .{
            .entry = entry,
            .client = try formatClient(scratch, entry, options.clients),
            .target = target,
            .referer = try hideSignatures(scratch, entry.texts.referer),
            .reason = reasonOf(entry, options),
            .fix = formatFix(scratch, entry, std.mem.sliceTo(target, '?')) catch "",
            .duration_us = @max(access.duration_us, elapsed_us),
        };
    }

    /// Write the Combined Log Format of Apache's mod_log_config, followed by the cache status,
    /// reason, seconds and host, so that parsers of the standard format still work.
    pub fn writeCombined(self: *const Line, out: *Writer) Writer.Error!void {
        const entry, const texts = .{ self.entry, &self.entry.texts };
        var time: [date.imf_length]u8 = undefined;
        date.format(&time, entry.head.received_us / std.time.us_per_s);
        try out.print("{f} - - [{s}/{s}/{s}:{s} +0000] \"{f}", .{
            plain(self.client), time[5..7],   time[8..11],
            time[12..16],       time[17..25], plain(texts.method),
        });
        if (texts.method.len > 0) {
            try out.print(" {f} {s}", .{ plain(self.target), protocols[entry.head.minor_version] });
        }
        try out.print("\" {d} ", .{entry.access.status});
        const body_bytes = entry.access.body_bytes;
        try if (body_bytes == 0) out.writeByte('-') else out.print("{d}", .{body_bytes});
        try out.print(" \"{f}\" \"{f}\" {s} {f} {d}.{d:0>6} {f}", .{
            plain(self.referer),
            plain(texts.agent),
            outcomes[entry.access.outcome][0],
            plain(self.reason),
            self.duration_us / std.time.us_per_s,
            self.duration_us % std.time.us_per_s,
            plain(texts.authority),
        });
        if (entry.note.causes.len > 0) try out.print(" causes={f}", .{plain(entry.note.causes)});
        if (self.fix.len > 0) try out.print(" fix=\"{f}\"", .{plain(self.fix)});
        try out.writeByte('\n');
    }

    /// Write a JSON object. Only the live tail has the headers that may select a variant.
    pub fn writeJson(self: *const Line, out: *Writer, has_headers: bool) Writer.Error!void {
        const entry, const texts = .{ self.entry, &self.entry.texts };
        try out.writeAll("{\"ts\":\"");
        try writeTimestamp(out, entry.head.received_us);
        try out.print("\",\"client\":{f},\"host\":{f},\"method\":{f},\"target\":{f}", .{
            jsonOrNull(self.client), json(texts.authority), json(texts.method), json(self.target),
        });
        try out.print(",\"protocol\":\"{s}\",\"status\":{d},\"bytes\":{d}", .{
            protocols[entry.head.minor_version], entry.access.status, entry.access.body_bytes,
        });
        try out.print(",\"duration_s\":{d}.{d:0>6},\"cache\":\"{s}\",\"reason\":{f}", .{
            self.duration_us / std.time.us_per_s,
            self.duration_us % std.time.us_per_s,
            outcomes[entry.access.outcome][0],
            json(self.reason),
        });
        if (entry.note.causes.len > 0) {
            var each = std.mem.splitScalar(u8, entry.note.causes, ',');
            try out.print(",\"causes\":[{f}", .{json(each.first())});
            while (each.next()) |cause| try out.print(",{f}", .{json(cause)});
            try out.print("],\"fix\":{f}", .{jsonOrNull(self.fix)});
        }
        try out.print(",\"referer\":{f}", .{json(self.referer)});
        try out.print(",\"user_agent\":{f}", .{json(texts.agent)});
        if (has_headers) try writeHeaders(out, entry);
        try out.writeAll("}\n");
    }
};

fn writeHeaders(out: *Writer, entry: *const Entry) Writer.Error!void {
    try out.writeAll(",\"headers\":[");
    var separator: []const u8 = "";
    var lines = std.mem.tokenizeScalar(u8, entry.texts.selecting, '\n');
    while (lines.next()) |line| : (separator = ",") {
        const name, const value = std.mem.cutScalar(u8, line, ':') orelse .{ line, "" };
        try out.print("{s}[{f},{f}]", .{ separator, json(name), json(value) });
    }
    if (entry.access.flags & abi_types.AccessFlag.cookie != 0) {
        try out.print("{s}[\"cookie\",\"hidden=\"]", .{separator});
    }
    try out.writeByte(']');
}

/// Write a time as in RFC 3339, with milliseconds.
fn writeTimestamp(out: *Writer, time_us: u64) Writer.Error!void {
    var time: [date.imf_length]u8 = undefined;
    date.format(&time, time_us / std.time.us_per_s);
    const month = for (date.months, 1..) |name, number| {
        if (std.mem.eql(u8, name, time[8..11])) break number;
    } else unreachable;
    try out.print("{s}-{d:0>2}-{s}T{s}.{d:0>3}Z", .{
        time[12..16], month, time[5..7], time[17..25], time_us / 1000 % 1000,
    });
}

fn reasonOf(entry: *const Entry, options: Options) []const u8 {
    const access, const codes = .{ &entry.access, options.synthetic_reasons };
    if (access.flags & abi_types.AccessFlag.synthetic != 0) {
        return if (access.hash[1] < codes.len) codes[@intCast(access.hash[1])] else "-";
    }
    if (access.flags & abi_types.AccessFlag.aborted != 0) return "aborted";
    return if (entry.note.reason.len > 0) entry.note.reason else outcomes[access.outcome][1];
}

fn formatClient(scratch: *Scratch, entry: *const Entry, clients: Clients) ![]const u8 {
    const family = entry.head.client_family;
    if (family == 0 or clients == .none) return "";
    var address = entry.head.client_address;
    if (clients == .network) @memset(address[if (family == 4) 3 else 6..], 0);
    const text = try scratch.alloc(u8, sys.address_text_bytes);
    return sys.writeAddress(family, &address, text[0..sys.address_text_bytes]);
}

fn hideSignatures(scratch: *Scratch, url: []const u8) ![]const u8 {
    const parameter = "nc_signature";
    if (std.mem.indexOfScalar(u8, url, '=') == null) return url;
    var out = Writer.fixed(try scratch.alloc(u8, 2 * url.len));
    var rest = url;
    while (std.mem.cut(u8, rest, parameter)) |parts| {
        // A URL within a parameter has `%3D` instead of `=`.
        try out.print("{s}" ++ parameter ++ "=...", .{parts[0]});
        rest = parts[1][std.mem.indexOfAny(u8, parts[1], "& \t") orelse parts[1].len ..];
    }
    try out.writeAll(rest);
    return out.buffered();
}

/// Return the setting that removes the causes, with its condition, or an empty string.
fn formatFix(scratch: *Scratch, entry: *const Entry, path: []const u8) ![]const u8 {
    const note = &entry.note;
    if (note.causes.len == 0) return "";
    var pattern = Writer.fixed(try scratch.alloc(u8, 3 * path.len));
    try std.Uri.Component.percentEncode(&pattern, path, isLiteralInPattern);
    const found = causes.suggest(scratch, pattern.buffered(), note.cache_reason, note.causes, .{});
    const suggestion = try found orelse return "";
    const fix = try scratch.concat(&.{ suggestion.text, ", add: ", suggestion.lines });
    std.mem.replaceScalar(u8, fix, '\n', ' ');
    std.mem.replaceScalar(u8, fix, '"', '\'');
    return fix;
}

/// A client must not be able to put a wildcard or a quote into a suggested setting.
fn isLiteralInPattern(byte: u8) bool {
    return std.ascii.isAlphanumeric(byte) or
        std.mem.indexOfScalar(u8, "_.-~/%:@+,;=()", byte) != null;
}

/// Text whose quotes, backslashes, control characters and non-ASCII bytes are written in
/// hexadecimal. In JSON, valid UTF-8 is escaped by character, and any other byte as in Latin-1.
const Escaped = struct {
    text: []const u8,
    is_json: bool = true,
    if_empty: []const u8,

    pub fn format(self: Escaped, out: *Writer) Writer.Error!void {
        if (self.text.len == 0) return out.writeAll(self.if_empty);
        if (self.is_json) try out.writeByte('"');
        var start: usize = 0;
        for (self.text, 0..) |byte, at| {
            if (at < start) continue;
            if (byte >= ' ' and byte <= '~' and byte != '"' and byte != '\\') continue;
            try out.writeAll(self.text[start..at]);
            start = at + 1;
            if (!self.is_json) {
                try out.print("\\x{x:0>2}", .{byte});
                continue;
            }
            const sequence = firstCharacter(self.text[at..]);
            var units: [2]u16 = .{ std.mem.nativeToLittle(u16, byte), 0 };
            const count = std.unicode.utf8ToUtf16Le(&units, sequence) catch 1;
            for (units[0..count]) |unit| {
                try out.print("\\u{x:0>4}", .{std.mem.littleToNative(u16, unit)});
            }
            start = at + sequence.len;
        }
        try out.writeAll(self.text[start..]);
        if (self.is_json) try out.writeByte('"');
    }
};

/// Return the UTF-8 sequence with which `text` starts, or its first byte if that is invalid.
fn firstCharacter(text: []const u8) []const u8 {
    const length = std.unicode.utf8ByteSequenceLength(text[0]) catch 1;
    const is_valid = length <= text.len and std.unicode.utf8ValidateSlice(text[0..length]);
    return text[0..if (is_valid) length else 1];
}

fn plain(text: []const u8) Escaped {
    return .{ .text = text, .is_json = false, .if_empty = "-" };
}

fn json(text: []const u8) Escaped {
    return .{ .text = text, .if_empty = "\"\"" };
}

fn jsonOrNull(text: []const u8) Escaped {
    return .{ .text = text, .if_empty = "null" };
}

test "access log: both formats escape line breaks, and show durations beyond 71 minutes" {
    const received_us = 784_111_777_012_000;
    const entry = Entry{
        .head = .{ .serial = 1, .received_us = received_us },
        .texts = .{ .method = "GET", .target = "/a?b", .authority = "a.test", .agent = "x\n" },
        .access = .{
            .time_us = received_us + 7_200_001_500,
            .duration_us = std.math.maxInt(u32),
            .status = 200,
            .body_bytes = 7,
        },
    };
    var buffers: [2][1024]u8 = undefined;
    var scratch, var out = .{ Scratch.init(&buffers[0]), Writer.fixed(&buffers[1]) };
    const line = try Line.init(&scratch, &entry, .{});
    try line.writeCombined(&out);
    try line.writeJson(&out, false);
    try std.testing.expectEqualStrings(
        \\- - - [06/Nov/1994:08:49:37 +0000] "GET /a?b HTTP/1.1" 200 7 "-" "x\x0a" HIT fresh
    ++ " 7200.001500 a.test\n" ++
        \\{"ts":"1994-11-06T08:49:37.012Z","client":null,"host":"a.test","method":"GET",
    ++
        \\"target":"/a?b","protocol":"HTTP/1.1","status":200,"bytes":7,"duration_s":7200.001500,
    ++
        \\"cache":"HIT","reason":"fresh","referer":"","user_agent":"x\u000a"}
    ++ "\n", out.buffered());
}
