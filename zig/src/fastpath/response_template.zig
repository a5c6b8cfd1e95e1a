//! What becomes of a response: what Python says once for all that speak alike, and the arithmetic that is left.
//!
//! Owns: what "alike" is: the status, the names of all lines, the values of a few, and of dates and tags whether they are
//! valid. And the twin of `apply_terms` in neuro/http/caching/freshness.py (RFC 9111 section 4.2). Never: a directive,
//! or any other rule. The other half is neuro/fastpath/response_templates.py.

const std = @import("std");
const scan = @import("../http/scan.zig");
const date = @import("../http/date.zig");
const response = @import("../http/response_parser.zig");
const errand_of = @import("fast_miss.zig");
const Cloud = errand_of.Cloud;
const Errand = errand_of.Errand;
const Lines = response.Lines;
const Reader = @import("../shared/packed_reader.zig").Reader;
const Request = @import("../http/request.zig").Request;
const Template = @import("entry_meta.zig").Template;
const Text = @import("../proxy/head_writer.zig").Text;

/// Clocks that differ by more are not synchronized.
const clocks_apart_s = 10;
const seconds_max = std.math.maxInt(u32);
/// In the place of a value, which is never empty in a question unless it counts for nothing.
const valid = "1";
const invalid = "0";

/// Where a line goes.
pub const Action = packed struct(u8) {
    /// To the client of a response that is not stored, and of one that is.
    is_passed: bool = false,
    is_shown: bool = false,
    is_stored: bool = false,
    is_in_304: bool = false,
    /// Of a 304: it takes the place of the stored line of its name.
    updates: bool = false,
    unused: u3 = 0,
};

pub const Case = struct {
    kind: enum(u32) { python, pass, pass_uncacheable, pass_invalidating, store },
    object_flags: u32,
    reason: []const u8,
};

pub const Terms = struct {
    source: enum(u32) { stated, expires, guess },
    /// What is stated, or the most that is guessed.
    lifetime_s: u32,
    percent: u32,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,

    /// Unsure: it is older than the slab can say.
    pub fn apply(self: *const Terms, moments: *const Moments) Cloud!Times {
        const now_s = moments.response_time_s;
        const date_s = moments.date_s orelse now_s;
        const told_s = moments.age_s + (now_s -| moments.request_time_s);
        const apparent_s = now_s -| date_s;
        const age_s = if (apparent_s > told_s + clocks_apart_s) told_s else @max(apparent_s, told_s);
        if (age_s >= now_s) return error.Unsure;
        const lifetime_s: u64 = switch (self.source) {
            .stated => self.lifetime_s,
            .expires => @min((moments.expires_s orelse 0) -| date_s, seconds_max),
            .guess => @min((date_s -| (moments.modified_s orelse date_s)) * self.percent / 100, self.lifetime_s),
        };
        // What has lost half of its lifetime while it was made is born at its arrival (docs/development/decisions/0349).
        const is_spent_by_making = 2 * age_s >= lifetime_s and moments.age_s == 0 and now_s - age_s + 1 >= moments.request_time_s;
        const born_s = if (is_spent_by_making) now_s else now_s - age_s;
        return .{ .born_s = born_s, .lifetime_s = lifetime_s };
    }
};

pub const Times = struct {
    born_s: u64,
    lifetime_s: u64,

    /// The last two moments mean something else.
    pub fn expiresS(self: Times) u32 {
        return @intCast(@min(self.born_s + self.lifetime_s, seconds_max - 2));
    }
};

/// All that is not alike between responses that speak alike; wall seconds.
pub const Moments = struct {
    request_time_s: u64,
    response_time_s: u64,
    date_s: ?u64 = null,
    expires_s: ?u64 = null,
    modified_s: ?u64 = null,
    age_s: u64 = 0,
    etag: []const u8 = "",
};

pub const Verdict = struct {
    /// One for each line; for a renewal those of the stored lines follow.
    actions: []const u8,
    /// Lines of this node's own, and where the value of a Date stands in them; 0: nowhere.
    added: []const u8,
    date_offset: u32,
    terms: Terms,
    /// By whether it has a lifetime, and whether nothing is left of that and of its windows.
    cases: [2][2]Case,
    object_bytes_max: u32,
    meta: Template,
    marker: Template,
    /// Joined by commas; and the content coding under which a variant is kept.
    vary_names: []const u8,
    coding: []const u8,

    fn read(answer: []const u8) Cloud!Verdict {
        var reader = Reader{ .bytes = answer };
        var self: Verdict = undefined;
        self.actions = try reader.text();
        self.added = try reader.text();
        self.date_offset = try reader.word();
        self.terms.source = try reader.member(@FieldType(Terms, "source"));
        inline for (@typeInfo(Terms).@"struct".field_names[1..]) |name| @field(self.terms, name) = try reader.word();
        for (&self.cases) |*row| for (row) |*case| {
            case.* = .{ .kind = try reader.member(@FieldType(Case, "kind")), .object_flags = try reader.word(), .reason = try reader.text() };
        };
        self.object_bytes_max = try reader.word();
        self.meta = try .read(&reader);
        self.marker = try .read(&reader);
        self.vary_names = try reader.text();
        self.coding = try reader.text();
        return if (self.date_offset == 0 or self.date_offset + date.imf_length <= self.added.len) self else error.Invalid;
    }

    pub fn caseOf(self: *const Verdict, times: Times, now_s: u64) Case {
        const window_s = @max(self.terms.stale_while_revalidate_s, self.terms.stale_if_error_s);
        return self.cases[@intFromBool(times.lifetime_s > 0)][@intFromBool(times.born_s + times.lifetime_s + window_s <= now_s)];
    }

    /// The lines whose actions have all of `wanted`, and this node's own.
    pub fn putLines(self: *const Verdict, out: *Text, lines: []const u8, wanted: Action, date_text: []const u8) Cloud!void {
        try putChosen(out, lines, self.actions, wanted);
        try out.put(self.added);
        if (self.date_offset != 0) @memcpy(out.out[out.at - self.added.len + self.date_offset ..][0..date.imf_length], date_text);
    }
};

pub fn putChosen(out: *Text, lines: []const u8, actions: []const u8, wanted: Action) Cloud!void {
    const mask: u8 = @bitCast(wanted);
    var start: usize = 0;
    for (actions) |action| {
        const end = scan.valueEnd(lines, start) + "\r\n".len;
        if (end > lines.len) return;
        if (action & mask == mask) try out.put(lines[start..end]);
        start = end;
    }
}

/// Also reads the moments; of a renewal those of the 304 go before the stored ones. Null: the errand waits for Python.
///
/// `renewed`: the status and the lines of the response that a 304 speaks of.
pub fn find(errand: *Errand, request: *const Request, head: *const response.Head, renewed: ?response.Head, moments: *Moments) Cloud!?Verdict {
    var question = try errand.beginQuestion('v');
    try question.putText(errand.kind);
    try question.put(if (errand.stale != null) "1" else "0");
    if (renewed) |*stored| try putHead(&question, request, stored, moments);
    try putHead(&question, request, head, moments);
    return try Verdict.read(try errand.recall(question.written()) orelse return null);
}

fn putHead(question: *Text, request: *const Request, head: *const response.Head, moments: *Moments) Cloud!void {
    try question.putNumber(head.status);
    try question.put(if (head.minor_version == 0) " 0\n" else " 1\n");
    var lines = Lines{ .rest = head.lines };
    while (lines.next()) |line| try question.putAll(&.{ line.name, ":", try readValue(request, line, moments), "\n" });
    try question.put("\n");
}

const Counts = enum { value, date, expires, modified, age, etag, location, origin };
const counting = std.StaticStringMapWithEql(Counts, std.static_string_map.eqlAsciiIgnoreCase).initComptime(.{
    .{ "cache-control", .value },     .{ "cdn-cache-control", .value },
    .{ "surrogate-control", .value }, .{ "pragma", .value },
    .{ "vary", .value },              .{ "connection", .value },
    .{ "content-type", .value },      .{ "content-encoding", .value },
    .{ "via", .value },               .{ "date", .date },
    .{ "expires", .expires },         .{ "last-modified", .modified },
    .{ "age", .age },                 .{ "etag", .etag },
    .{ "location", .location },       .{ "access-control-allow-origin", .origin },
});

/// As much of a line's value as a verdict may depend on.
fn readValue(request: *const Request, line: response.Line, moments: *Moments) Cloud![]const u8 {
    const value = line.value;
    switch (counting.get(line.name) orelse return "") {
        .value => return value,
        .date => moments.date_s = try readDate(value, moments),
        .modified => {
            const modified_s = try readDate(value, moments);
            // An object stores this time in 32 bits, and 0 means that it has none.
            if (modified_s == 0 or modified_s > seconds_max - 2) return error.Unsure;
            moments.modified_s = modified_s;
        },
        .expires => {
            // `0` and `-1` are what many write for "expired".
            moments.expires_s = if (value.len < 4) null else try readDate(value, moments);
            if (moments.expires_s == null) return invalid;
        },
        .age => moments.age_s = @min(scan.parseDecimal(value) orelse return error.Unsure, seconds_max),
        .etag => moments.etag = if (isEntityTag(value)) value else return invalid,
        .location => if (!isOwn(request, value)) return error.Unsure,
        .origin => if (!std.mem.eql(u8, value, "*")) return invalid,
    }
    return valid;
}

/// In the one form that servers send, and no leap second.
fn readDate(value: []const u8, moments: *const Moments) Cloud!u64 {
    if (value.len != date.imf_length or value[23] == '6') return error.Unsure;
    return date.parse(value, moments.response_time_s) orelse error.Unsure;
}

/// RFC 9110 section 8.8.3.
fn isEntityTag(value: []const u8) bool {
    const quoted = if (std.mem.startsWith(u8, value, "W/")) value[2..] else value;
    if (quoted.len < 2 or quoted[0] != '"' or quoted[quoted.len - 1] != '"') return false;
    return std.mem.indexOfAny(u8, quoted[1 .. quoted.len - 1], "\" \t") == null;
}

/// Whether a reference stays where the client is, so that it cannot name the origin.
fn isOwn(request: *const Request, reference: []const u8) bool {
    if (std.mem.startsWith(u8, reference, "/")) return !std.mem.startsWith(u8, reference, "//");
    var rest = reference;
    for ([_][]const u8{ @tagName(request.scheme), "://", request.authority.slice(), "/" }) |part| {
        if (!std.mem.startsWith(u8, rest, part)) return false;
        rest = rest[part.len..];
    }
    return true;
}
