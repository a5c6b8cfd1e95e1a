//! The conditions of site rules, which are the same for every kind of rule.
//!
//! neuro/config/sites/conditions.py declares them. A rule's request conditions are tested once,
//! before the cache lookup, and its response conditions when there is a response.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const request_semantics = @import("../http/request_semantics.zig");
const method_condition = @import("method_condition.zig");
const rules_path = @import("path.zig");
const path_pattern = @import("path_pattern.zig");
const wildcard = @import("wildcard.zig");
const Address = @import("../net/remote_address.zig").Address;
const NetworkSet = @import("../net/network_set.zig").NetworkSet;
const Pattern = wildcard.Pattern;
const Request = request_semantics.Request;

/// The request that conditions are tested against.
pub const Subject = struct {
    request: *Request,
    path: *const rules_path.Path,
    /// The query that the client sent, and what the cache key keeps of it. Neither has its `?`.
    query: []const u8,
    key_query: []const u8,
    /// Null if unknown, as when cache hits are replayed.
    address: ?*const Address,
    /// Space for a decoded query parameter.
    scratch: []u8,
    overrides: *method_condition.Overrides,
};

/// A header, cookie or query parameter, by name and value.
const Pair = struct { name: Pattern, value: Pattern };

pub const PathCondition = struct {
    mode: path_pattern.Mode,
    patterns: []const path_pattern.PathPattern,

    pub fn matches(
        self: PathCondition,
        mode: path_pattern.Mode,
        path: *const rules_path.Path,
    ) bool {
        for (self.patterns) |*pattern| {
            if (pattern.matches(mode, path)) return true;
        }
        return false;
    }
};

/// One condition on a request. A list matches if one of its items does.
pub const RequestCondition = union(enum) {
    path: PathCondition,
    /// The path and query, exactly.
    target: []const u8,
    methods: method_condition.MethodCondition,
    query: []const Pair,
    /// For rules that affect cached responses, which must depend on nothing but the key.
    key_query: []const Pair,
    headers: []const Pair,
    cookies: []const Pair,
    user_agents: []const Pattern,
    networks: NetworkSet,
    scheme: request_semantics.Scheme,
    signed_in,

    fn matches(self: *const RequestCondition, subject: *const Subject) error{UnknownAddress}!bool {
        const request = subject.request;
        return switch (self.*) {
            .path => |path| path.matches(path.mode, subject.path),
            .target => |target| std.mem.eql(u8, request.target, target),
            .methods => |methods| {
                const overrides = subject.overrides;
                if (methods.mode != .real) overrides.read(request, subject.query, subject.scratch);
                return methods.matches(request.head.method, overrides);
            },
            .query => |pairs| hasParameter(subject.query, pairs, subject.scratch),
            .key_query => |pairs| hasParameter(subject.key_query, pairs, subject.scratch),
            .headers => |pairs| hasHeader(request, pairs),
            .cookies => |pairs| hasCookie(request, pairs),
            .user_agents => |patterns| hasUserAgent(request, patterns),
            .networks => |*networks| networks.contains(
                subject.address orelse return error.UnknownAddress,
            ),
            .scheme => |scheme| request.scheme == scheme,
            .signed_in => request.has_session_cookie,
        };
    }
};

/// What response conditions are tested against.
pub const Response = struct { status: u16, content_type: []const u8 };

/// Conditions that must all match.
pub const Clause = struct {
    request: []const RequestCondition,
    /// Inclusive ranges; empty for any status.
    statuses: []const struct { low: u16, high: u16 },
    /// Empty for any media type.
    content_types: []const Pattern,

    pub fn matchesRequest(self: *const Clause, subject: *const Subject) error{UnknownAddress}!bool {
        for (self.request) |*condition| {
            if (!try condition.matches(subject)) return false;
        }
        return true;
    }

    /// Whether the path matches however an origin interprets it, given that the request matches.
    pub fn isCertain(self: *const Clause, path: *const rules_path.Path) bool {
        for (self.request) |*condition| {
            if (condition.* == .path and
                condition.path.mode == .broad and
                !condition.path.matches(.strict, path))
            {
                return false;
            }
        }
        return true;
    }

    /// Whether the result of `matchesRequest` depends on whether the origin obeys an override.
    pub fn dependsOnOverride(self: *const Clause, subject: *const Subject) bool {
        const method = subject.request.head.method;
        for (self.request) |*condition| {
            if (condition.* != .methods) continue;
            if (condition.methods.isAmbiguous(method, subject.overrides)) return true;
        }
        return false;
    }

    pub fn testsResponse(self: *const Clause) bool {
        return self.statuses.len + self.content_types.len > 0;
    }

    pub fn matchesResponse(self: *const Clause, response: Response) bool {
        const has_status = for (self.statuses) |range| {
            if (range.low <= response.status and response.status <= range.high) break true;
        } else self.statuses.len == 0;
        const media_type = char_scan.trim(std.mem.sliceTo(response.content_type, ';'));
        return has_status and
            (self.content_types.len == 0 or
                wildcard.matchesAny(self.content_types, .ignored, media_type));
    }
};

/// A cookie or query parameter. The value is empty if there is no `=`.
pub const NameValue = struct {
    name: []const u8,
    value: []const u8,

    pub fn split(text: []const u8) NameValue {
        const name = std.mem.sliceTo(text, '=');
        return .{ .name = name, .value = text[@min(name.len + 1, text.len)..] };
    }
};

/// Iterate over the cookies in the values of Cookie headers, in order (RFC 6265 section 5.4).
pub fn cookiesIn(lines: anytype) Cookies(@TypeOf(lines)) {
    return .{ .lines = lines };
}

fn Cookies(comptime Lines: type) type {
    return struct {
        lines: Lines,
        rest: []const u8 = "",

        pub fn next(self: *@This()) ?NameValue {
            while (true) {
                while (self.rest.len == 0) self.rest = self.lines.next() orelse return null;
                const end = std.mem.indexOfScalar(u8, self.rest, ';') orelse self.rest.len;
                const cookie = NameValue.split(char_scan.trim(self.rest[0..end]));
                self.rest = self.rest[@min(end + 1, self.rest.len)..];
                if (cookie.name.len > 0) return cookie;
            }
        }
    };
}

fn matchesPair(
    pairs: []const Pair,
    comptime case: wildcard.Case,
    name: []const u8,
    value: []const u8,
) bool {
    for (pairs) |pair| {
        if (pair.name.matches(case, name) and pair.value.matches(case, value)) return true;
    }
    return false;
}

fn hasParameter(query: []const u8, pairs: []const Pair, scratch: []u8) bool {
    var parts = std.mem.tokenizeScalar(u8, query, '&');
    while (parts.next()) |part| {
        const parameter = NameValue.split(part);
        const name = rules_path.decode(parameter.name, scratch);
        const decoded = rules_path.decode(parameter.value, scratch[name.len..]);
        if (matchesPair(pairs, .exact, name, decoded)) {
            return true;
        }
    }
    return false;
}

fn hasHeader(request: *const Request, pairs: []const Pair) bool {
    const bytes = request.head.bytes;
    for (request.head.headers) |header| {
        if (matchesPair(pairs, .ignored, header.name(bytes), header.value(bytes))) return true;
    }
    return false;
}

fn hasCookie(request: *const Request, pairs: []const Pair) bool {
    var cookies = cookiesIn(request.values(.cookie));
    while (cookies.next()) |cookie| {
        if (matchesPair(pairs, .exact, cookie.name, cookie.value)) return true;
    }
    return false;
}

fn hasUserAgent(request: *const Request, patterns: []const Pattern) bool {
    if (!request.has(.user_agent)) return wildcard.matchesAny(patterns, .ignored, "");
    var lines = request.values(.user_agent);
    while (lines.next()) |line| {
        if (wildcard.matchesAny(patterns, .ignored, line)) return true;
    }
    return false;
}
