//! Parses the cache directives of a message: Cache-Control (RFC 9111 section 5.2), or the targeted
//! header that replaces it (RFC 9213, and Surrogate-Control).
//!
//! Malformed directives are kept, so that every error restricts caching: `no-store` with a bad
//! argument still forbids storing, and a `max-age` that is not a number makes the response stale.

const std = @import("std");
const http_headers = @import("../headers.zig");
const char_scan = @import("../char_scan.zig");
const structured_fields = @import("../structured_fields.zig");
const Headers = http_headers.Headers;
const Scratch = @import("../scratch.zig").Scratch;

pub const surrogate_control = "surrogate-control";
pub const default_targets: []const []const u8 = &.{ "cdn-cache-control", surrogate_control };
/// The internal targeted header in which a site's TTL rule states a lifetime
/// (rules/origin/ttl.zig).
pub const rule_header = "neurocache-control";
/// The internal header in which a TTL rule states stale windows, whatever sets the lifetime.
pub const grace_header = "neurocache-grace";
/// The device token in Surrogate-Capability, at which an origin can target a directive.
const device_token = "neurocache";

/// The request directive with which a node makes its shield revalidate a response. Unlike
/// `no-cache`, it applies by default, because browsers and crawlers do not send it. Any client
/// can, so the stored response is only ever replaced by a cacheable one with the same status.
pub const refresh_directive = "neurocache-refresh";

/// Whether a request has `refresh_directive`.
pub fn demandsRefresh(request: Headers) bool {
    return request.hasMember("cache-control", refresh_directive);
}

/// The directives that the cache acts on. Others are ignored (RFC 9111 section 5.2.3).
pub const Name = enum {
    max_age,
    max_stale,
    min_fresh,
    must_revalidate,
    must_understand,
    no_cache,
    no_store,
    no_transform,
    only_if_cached,
    private,
    proxy_revalidate,
    public,
    s_maxage,
    stale_if_error,
    stale_while_revalidate,

    fn parse(text: []const u8) ?Name {
        var buffer: [@tagName(.stale_while_revalidate).len]u8 = undefined;
        if (text.len > buffer.len or std.mem.indexOfScalar(u8, text, '_') != null) return null;
        for (text, buffer[0..text.len]) |byte, *out| {
            out.* = if (byte == '-') '_' else char_scan.lower(byte);
        }
        return std.meta.stringToEnum(Name, buffer[0..text.len]);
    }
};

const Argument = union(enum) { none, malformed, text: []const u8 };

pub const Directives = struct {
    /// The lowercase name of the header that was read, or empty if there was none.
    source: []const u8 = "",
    /// Whether there is no directive at all, not even an unknown one.
    is_empty: bool = true,
    present: std.EnumSet(Name) = .empty,
    /// Directives that occur at least once without a valid list of header names.
    unqualified: std.EnumSet(Name) = .empty,
    /// Directives that occur only once, and without an argument.
    bare: std.EnumSet(Name) = .empty,
    arguments_s: std.EnumArray(Name, u32) = .initFill(0),
    /// The header names that `no-cache` and `private` list.
    no_cache_names: std.ArrayList([]const u8) = .empty,
    private_names: std.ArrayList([]const u8) = .empty,

    pub fn has(self: *const Directives, name: Name) bool {
        return self.present.contains(name);
    }

    /// Return a directive's argument in seconds, or null if the directive is absent. A malformed or
    /// repeated directive gives 0, which makes a response stale (RFC 9111 section 4.2.1).
    pub fn seconds(self: *const Directives, name: Name) ?u32 {
        return if (self.has(name)) self.arguments_s.get(name) else null;
    }

    /// Whether `no-cache` or `private` applies to the whole response (RFC 9111 sections 5.2.2.4 and
    /// 5.2.2.7).
    pub fn isUnqualified(self: *const Directives, name: Name) bool {
        return self.unqualified.contains(name);
    }

    /// Return the headers that the qualified forms of `no-cache` and `private` exclude from
    /// storage.
    pub fn unstorableNames(
        self: *const Directives,
        scratch: *Scratch,
    ) Scratch.Error!http_headers.NameSet {
        return .init(scratch, &.{ self.no_cache_names.items, self.private_names.items });
    }

    /// Whether a targeted header is in effect, so that Expires must be ignored (RFC 9213 section
    /// 2.2).
    pub fn isTargeted(self: *const Directives) bool {
        return self.source.len > 0 and !std.mem.eql(u8, self.source, "cache-control");
    }

    /// Whether a shared cache may reuse the response across credentials (RFC 9111 section 3.5).
    pub fn allowsAuthorized(self: *const Directives) bool {
        return self.has(.must_revalidate) or self.has(.public) or self.has(.s_maxage);
    }

    fn add(
        self: *Directives,
        scratch: *Scratch,
        text: []const u8,
        argument: Argument,
    ) Scratch.Error!void {
        self.is_empty = false;
        const name = Name.parse(text) orelse return;
        const is_first = !self.has(name);
        self.present.insert(name);
        self.bare.setPresent(name, is_first and argument == .none);
        const argument_s = if (is_first and argument == .text)
            parseDeltaSeconds(argument.text) orelse 0
        else
            0;
        self.arguments_s.set(name, argument_s);
        const list = switch (name) {
            .no_cache => &self.no_cache_names,
            .private => &self.private_names,
            else => return,
        };
        const names = if (argument == .text) try parseHeaderNames(scratch, argument.text) else &.{};
        if (names.len == 0) self.unqualified.insert(name);
        for (names) |header_name| try scratch.append(list, header_name);
    }
};

/// Parse delta-seconds (RFC 9111 section 1.2.2). Values above 2^32 - 1 saturate.
pub fn parseDeltaSeconds(text: []const u8) ?u32 {
    return http_headers.parseSaturating(u32, text);
}

/// Return the directives in effect for a response: those of the first valid header in `targets`, or
/// else those of Cache-Control (RFC 9213 section 2.2).
pub fn ofResponse(
    scratch: *Scratch,
    headers: Headers,
    targets: []const []const u8,
) Scratch.Error!Directives {
    for (targets) |target| {
        if (try parseTargeted(scratch, headers, target)) |directives| return directives;
    }
    return parseCacheControl(scratch, headers);
}

/// Return the directives of a request. `Pragma: no-cache` counts if there is no Cache-Control (RFC
/// 9111 sections 5.2.1 and 5.4).
pub fn ofRequest(scratch: *Scratch, headers: Headers) Scratch.Error!Directives {
    if (headers.has("cache-control") or !headers.hasMember("pragma", "no-cache")) {
        return parseCacheControl(scratch, headers);
    }
    var directives = Directives{ .source = "pragma" };
    try directives.add(scratch, "no-cache", .none);
    return directives;
}

fn parseCacheControl(scratch: *Scratch, headers: Headers) Scratch.Error!Directives {
    if (!headers.has("cache-control")) return .{};
    var directives = Directives{ .source = "cache-control" };
    var members = headers.members("cache-control");
    while (members.next()) |member| {
        const name, const text = http_headers.partition(member, '=');
        const argument: Argument = if (text) |given| try parseArgument(scratch, given) else .none;
        if (char_scan.isToken(name) and argument != .malformed) {
            try directives.add(scratch, name, argument);
            continue;
        }
        // An unterminated quote has consumed the following directives, which may be restrictions.
        var pieces = std.mem.splitScalar(u8, member, ',');
        while (pieces.next()) |piece| {
            const start = std.mem.trimStart(u8, piece, " \t\"");
            const end = char_scan.tokenEnd(start, 0);
            if (end > 0) try directives.add(scratch, start[0..end], .malformed);
        }
    }
    return directives;
}

/// Parse a token or a quoted string (RFC 9110 section 5.6.4).
fn parseArgument(scratch: *Scratch, text: []const u8) Scratch.Error!Argument {
    if (char_scan.isToken(text)) return .{ .text = text };
    if (!std.mem.startsWith(u8, text, "\"") or char_scan.valueEnd(text, 0) != text.len) {
        return .malformed;
    }
    var unquoted = std.ArrayList(u8).initBuffer(try scratch.alloc(u8, text.len));
    var is_escaped = false;
    for (text[1..], 2..) |byte, end| {
        if (!is_escaped and byte == '"') {
            return if (end == text.len) .{ .text = unquoted.items } else .malformed;
        }
        is_escaped = !is_escaped and byte == '\\';
        if (!is_escaped) unquoted.appendAssumeCapacity(byte);
    }
    return .malformed;
}

/// Parse a list of header names. If any is invalid, the result is empty.
fn parseHeaderNames(scratch: *Scratch, text: []const u8) Scratch.Error![]const []const u8 {
    const names = try http_headers.collect(scratch, http_headers.ListIterator{ .rest = text });
    for (names) |name| {
        if (!char_scan.isToken(name)) return &.{};
    }
    return names;
}

/// Parse a targeted header such as CDN-Cache-Control. Returns null if it is absent, empty or
/// invalid (RFC 9213 section 2.1).
pub fn parseTargeted(
    scratch: *Scratch,
    headers: Headers,
    target: []const u8,
) Scratch.Error!?Directives {
    if (std.mem.eql(u8, target, surrogate_control)) return parseSurrogateControl(scratch, headers);
    const value = try headers.combined(scratch, target) orelse return null;
    const members = try structured_fields.parseDictionary(scratch, value) orelse return null;
    if (members.len == 0) return null;
    var directives = Directives{ .source = target };
    for (members) |member| {
        try directives.add(scratch, member.key, try toArgument(scratch, member) orelse continue);
    }
    return directives;
}

/// Convert the value of a dictionary member, or return null to ignore the member.
///
/// A duration of the wrong type is ignored (RFC 9213 section 2.1). A restriction is not, because
/// ignoring `no-store=1` would store a response against the origin's intent.
fn toArgument(scratch: *Scratch, member: structured_fields.Member) Scratch.Error!?Argument {
    if (Name.parse(member.key)) |name| switch (name) {
        .max_age, .s_maxage, .stale_while_revalidate, .stale_if_error => {
            if (member.value != .integer or member.value.integer < 0) return null;
            return .{ .text = try scratch.print("{d}", .{member.value.integer}) };
        },
        else => {},
    };
    return switch (member.value) {
        .boolean => |is_set| if (is_set) .none else null,
        .string, .token, .display_string => |text| .{ .text = text },
        .integer, .decimal, .bytes, .date, .inner_list => .malformed,
    };
}

/// Translate Surrogate-Control into cache directives. Returns null if none applies to this cache.
///
/// A directive that is targeted at this device replaces an untargeted one. Directives for other
/// devices, and malformed or unknown ones, are ignored. The extension in `max-age=60+30` becomes
/// both stale windows. Source: W3C Note "Edge Architecture Specification" 1.0, sections 2.2 and
/// 2.3.
fn parseSurrogateControl(scratch: *Scratch, headers: Headers) Scratch.Error!?Directives {
    var directives = Directives{ .source = surrogate_control };
    var chosen: ?struct { lifetime: []const u8, extension: ?[]const u8, is_targeted: bool } = null;
    var members = headers.members(surrogate_control);
    while (members.next()) |member| {
        const directive, const device = http_headers.partition(member, ';');
        if (device != null and
            !char_scan.equalsIgnoringCase(char_scan.trim(device.?), device_token))
        {
            continue;
        }
        const name, const argument = http_headers.partition(char_scan.trim(directive), '=');
        // `no-store-remote` addresses caches that are far from the origin, such as this one.
        if (char_scan.equalsIgnoringCase(name, "no-store") or
            char_scan.equalsIgnoringCase(name, "no-store-remote"))
        {
            try directives.add(scratch, "no-store", .none);
        } else if (char_scan.equalsIgnoringCase(name, "max-age")) {
            const lifetime, const extension = http_headers.partition(argument orelse "", '+');
            if (parseDeltaSeconds(lifetime) == null or
                parseDeltaSeconds(extension orelse "0") == null)
            {
                continue;
            }
            if (device == null and chosen != null and chosen.?.is_targeted) continue;
            chosen = .{
                .lifetime = lifetime,
                .extension = extension,
                .is_targeted = device != null,
            };
        }
    }
    if (chosen) |max_age| {
        try directives.add(scratch, "max-age", .{ .text = max_age.lifetime });
        if (max_age.extension) |window| {
            try directives.add(scratch, "stale-while-revalidate", .{ .text = window });
            try directives.add(scratch, "stale-if-error", .{ .text = window });
        }
    }
    return if (directives.is_empty) null else directives;
}
