//! Response templates: Python's cached store-or-pass decision for responses with one signature.
//!
//! A response signature is the status, all header names, the values of the caching headers, and
//! whether dates and the ETag are valid. This file computes it and applies the template's terms
//! to the dates of each response. neuro/fastpath/response_templates.py builds the templates.

const std = @import("std");
const scan = @import("../http/char_scan.zig");
const date = @import("../http/date.zig");
const entity_tag = @import("../http/caching/entity_tag.zig");
const freshness = @import("../http/caching/freshness.zig");
const response_parser = @import("../http/response_parser.zig");
const fast_miss = @import("miss_context.zig");
const Fallback = fast_miss.Fallback;
const FastMiss = fast_miss.FastMiss;
const Lines = response_parser.Lines;
const Reader = @import("../shared/binary_reader.zig").Reader;
const Request = @import("../http/request_semantics.zig").Request;
const Template = @import("entry_metadata_writer.zig").Template;
const Text = @import("../proxy/head_writer.zig").Text;

const seconds_max = std.math.maxInt(u32);
/// Placeholders for a header value in a signature. Only irrelevant values are left empty.
const valid = "1";
const invalid = "0";

/// Where one response header goes.
pub const Action = packed struct(u8) {
    /// Sent to the client if the response is passed through, and if it is stored, respectively.
    is_passed: bool = false,
    is_served: bool = false,
    is_stored: bool = false,
    is_in_304: bool = false,
    /// In a 304: replaces the stored header of the same name.
    updates: bool = false,
    unused: u3 = 0,
};

pub const Case = struct {
    kind: enum(u32) { python, pass, pass_uncacheable, pass_invalidating, store },
    object_flags: u32,
    reason: []const u8,
};

pub const FreshnessParameters = struct {
    source: enum(u32) { stated, expires, heuristic },
    /// The explicit lifetime, or the upper limit for a heuristic one.
    lifetime_s: u32,
    percent: u32,
    stale_while_revalidate_s: u32,
    stale_if_error_s: u32,

    /// Compute the age and lifetime. Fails if the response is older than the slab can represent.
    pub fn apply(self: *const FreshnessParameters, timestamps: *const Timestamps) Fallback!Times {
        const source: freshness.Source = switch (self.source) {
            .stated => .max_age,
            .expires => .expires,
            .heuristic => .heuristic,
        };
        const result = freshness.apply(.{ .source = source, .lifetime_s = self.lifetime_s, .percent = self.percent }, .{
            .request_time_s = @intCast(timestamps.request_time_s),
            .response_time_s = @intCast(timestamps.response_time_s),
            .date_s = @intCast(timestamps.date_s orelse timestamps.response_time_s),
            .expires_s = if (timestamps.expires_s) |time_s| @intCast(time_s) else null,
            .modified_s = if (timestamps.modified_s) |time_s| @intCast(time_s) else null,
            .age_s = @intCast(timestamps.age_s),
        }, 0);
        if (result.born_s <= 0) return error.Unsupported;
        return .{ .born_s = @intCast(result.born_s), .lifetime_s = result.lifetime_s };
    }
};

pub const Times = struct {
    born_s: u64,
    lifetime_s: u64,

    /// Return the expiry time. The two largest values are reserved.
    pub fn expiresS(self: Times) u32 {
        return @intCast(@min(self.born_s + self.lifetime_s, seconds_max - 2));
    }
};

/// The values that differ between responses with the same signature. Times are Unix seconds.
pub const Timestamps = struct {
    request_time_s: u64,
    response_time_s: u64,
    date_s: ?u64 = null,
    expires_s: ?u64 = null,
    modified_s: ?u64 = null,
    age_s: u64 = 0,
    etag: []const u8 = "",
};

pub const ResponseTemplate = struct {
    /// One `Action` per header. For a revalidation, those of the stored headers follow.
    actions: []const u8,
    /// Headers added by this node, and the offset of the Date value in them (0 if none).
    added: []const u8,
    date_offset: u32,
    freshness: FreshnessParameters,
    /// Indexed by whether the lifetime is positive, then by whether it and the stale windows have
    /// passed.
    cases: [2][2]Case,
    object_bytes_max: u32,
    meta: Template,
    marker: Template,
    /// Comma-separated Vary header names, and the content coding under which the variant is stored.
    vary_names: []const u8,
    coding: []const u8,

    fn read(bytes: []const u8) Fallback!ResponseTemplate {
        var reader = Reader{ .bytes = bytes };
        var self: ResponseTemplate = undefined;
        self.actions = try reader.text();
        self.added = try reader.text();
        self.date_offset = try reader.word();
        self.freshness.source = try reader.member(@FieldType(FreshnessParameters, "source"));
        inline for (@typeInfo(FreshnessParameters).@"struct".field_names[1..]) |name| @field(self.freshness, name) = try reader.word();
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

    pub fn caseOf(self: *const ResponseTemplate, times: Times, now_s: u64) Case {
        const window_s = @max(self.freshness.stale_while_revalidate_s, self.freshness.stale_if_error_s);
        return self.cases[@intFromBool(times.lifetime_s > 0)][@intFromBool(times.born_s + times.lifetime_s + window_s <= now_s)];
    }

    /// Write the headers whose actions include all of `wanted`, then those added by this node.
    pub fn putLines(self: *const ResponseTemplate, out: *Text, lines: []const u8, wanted: Action, date_text: []const u8) Fallback!void {
        try putChosen(out, lines, self.actions, wanted);
        try out.put(self.added);
        if (self.date_offset != 0) @memcpy(out.out[out.at - self.added.len + self.date_offset ..][0..date.imf_length], date_text);
    }
};

pub fn putChosen(out: *Text, lines: []const u8, actions: []const u8, wanted: Action) Fallback!void {
    const mask: u8 = @bitCast(wanted);
    var start: usize = 0;
    for (actions) |action| {
        const end = scan.valueEnd(lines, start) + "\r\n".len;
        if (end > lines.len) return;
        if (action & mask == mask) try out.put(lines[start..end]);
        start = end;
    }
}

/// Return the template for a response, or null if the miss has to wait for Python.
///
/// Also parses the timestamps; those of a 304 override the stored ones. `revalidated` is the head of
/// the stored response that a 304 refers to.
pub fn find(miss: *FastMiss, request: *const Request, head: *const response_parser.Head, revalidated: ?response_parser.Head, timestamps: *Timestamps) Fallback!?ResponseTemplate {
    var upcall = try miss.beginUpcall('v');
    try upcall.putText(miss.kind);
    try upcall.put(if (miss.stale != null) "1" else "0");
    if (revalidated) |*stored| try putHead(&upcall, request, stored, timestamps);
    try putHead(&upcall, request, head, timestamps);
    return try ResponseTemplate.read(try miss.lookUpTemplate(upcall.written()) orelse return null);
}

fn putHead(upcall: *Text, request: *const Request, head: *const response_parser.Head, timestamps: *Timestamps) Fallback!void {
    try upcall.putNumber(head.status);
    try upcall.put(if (head.minor_version == 0) " 0\n" else " 1\n");
    var lines = Lines{ .rest = head.lines };
    while (lines.next()) |line| try upcall.putAll(&.{ line.name, ":", try readValue(request, line, timestamps), "\n" });
    try upcall.put("\n");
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

/// Return the part of a header's value that belongs in the signature.
fn readValue(request: *const Request, line: response_parser.Line, timestamps: *Timestamps) Fallback![]const u8 {
    const value = line.value;
    switch (counting.get(line.name) orelse return "") {
        .value => return value,
        .date => timestamps.date_s = try readDate(value, timestamps),
        .modified => {
            const modified_s = try readDate(value, timestamps);
            // An object stores this time in 32 bits, and 0 means that it has none.
            if (modified_s == 0 or modified_s > seconds_max - 2) return error.Unsupported;
            timestamps.modified_s = modified_s;
        },
        .expires => {
            // Many origins send `0` or `-1` to mean "already expired".
            timestamps.expires_s = if (value.len < 4) null else try readDate(value, timestamps);
            if (timestamps.expires_s == null) return invalid;
        },
        .age => timestamps.age_s = @min(scan.parseDecimal(value) orelse return error.Unsupported, seconds_max),
        .etag => timestamps.etag = if (entity_tag.isValid(value)) value else return invalid,
        .location => if (!isSameAuthority(request, value)) return error.Unsupported,
        .origin => if (!std.mem.eql(u8, value, "*")) return invalid,
    }
    return valid;
}

/// Parse a date. Only IMF-fixdate without a leap second is accepted.
fn readDate(value: []const u8, timestamps: *const Timestamps) Fallback!u64 {
    if (value.len != date.imf_length or value[23] == '6') return error.Unsupported;
    return date.parse(value, timestamps.response_time_s) orelse error.Unsupported;
}

/// Whether a URI reference points to the client's own authority, so that it needs no rewriting.
fn isSameAuthority(request: *const Request, reference: []const u8) bool {
    if (std.mem.startsWith(u8, reference, "/")) return !std.mem.startsWith(u8, reference, "//");
    var rest = reference;
    for ([_][]const u8{ @tagName(request.scheme), "://", request.authority.slice(), "/" }) |part| {
        if (!std.mem.startsWith(u8, rest, part)) return false;
        rest = rest[part.len..];
    }
    return true;
}
