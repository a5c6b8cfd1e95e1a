//! The engine's immutable site table: host lookup, cache keys, and rules that require Python.
//!
//! Native hits must follow the same rules as those that Python serves, so the table holds every
//! rule that depends only on the request head.
//!
//! The cache key of a site request is its target URI: scheme, `://`, authority and origin-form
//! target. It is kept byte for byte, except that dot segments are removed and the site's query
//! rules drop or sort parameters. Implicit Vary appends a suffix (rules/implicit_vary.zig). An
//! object API key is `cache:` plus the path, without the query. The key is computed once, here, and
//! NC_EVENT_REQUEST passes it to Python.

const std = @import("std");
const implicit_vary = @import("implicit_vary.zig");
const scan = @import("../http/char_scan.zig");
const Network = @import("../net/remote_address.zig").Network;
const Request = @import("../http/request_semantics.zig").Request;
const IgnoredCookies = @import("ignored_cookies.zig").IgnoredCookies;
const Reader = @import("../shared/binary_reader.zig").Reader;
const row_count = @import("../shared/site_response_counters.zig").row_count;

/// Version of the table that Python serializes. The layout is: version, access log sampling,
/// trusted networks, site count, sites. Optionally, a list of hosts follows, each prefixed with its
/// 16-bit counter row. Optionally after that: a u32 that is 1 if the forwarded host is trusted, and
/// the object API hosts.
pub const format_version = 4;
const object_api_prefix = "/cache/";
/// A query with more parameters is left unchanged, which keeps sorting cheap.
const parameter_count_max = 128;
const site_count_max = 4096;

pub const Flag = struct {
    /// Every request goes to Python.
    pub const python: u32 = 1 << 0;
    /// Requests with a Cookie header go to Python.
    pub const python_cookie: u32 = 1 << 1;
    /// Requests with an Origin header go to Python.
    pub const python_origin: u32 = 1 << 2;
    pub const query_none: u32 = 1 << 3;
    /// Only the allowed parameters are part of the key.
    pub const query_allow: u32 = 1 << 4;
    pub const query_sort: u32 = 1 << 5;
    pub const x_cache: u32 = 1 << 6;
    /// Requests with Cache-Control or Pragma go to Python.
    pub const python_directives: u32 = 1 << 7;
    /// Plaintext requests go to Python, which redirects them to HTTPS.
    pub const python_http: u32 = 1 << 8;
    pub const any_scheme: u32 = 1 << 9; // HTTP and HTTPS share cache keys
    // Bits 10 to 13 are `SiteFlag` of rules/implicit_vary.zig.
    /// Requests with a session cookie go to Python.
    pub const python_session_cookie: u32 = 1 << 14;
    const all: u32 = (1 << 15) - 1;
};

pub const Site = struct {
    flags: u32 = 0,
    allow: []const []const u8 = &.{},
    deny: []const []const u8 = &.{},
    /// Path patterns whose requests go to Python.
    paths: []const []const u8 = &.{},
    /// Codings that the site compresses with, best first.
    codings: []const []const u8 = &.{},
    cookies: IgnoredCookies = .{},

    fn hasQueryRules(self: *const Site) bool {
        const rules = Flag.query_none | Flag.query_allow | Flag.query_sort;
        return self.flags & rules != 0 or self.deny.len != 0;
    }

    /// Whether requests for this path must go to Python even if a response is cached.
    pub fn guardsPath(self: *const Site, target: []const u8) bool {
        if (self.paths.len == 0) return false;
        const path = target[0 .. std.mem.indexOfScalar(u8, target, '?') orelse target.len];
        // The path is ambiguous. Python normalizes it before matching.
        if (std.mem.indexOfAny(u8, path, "%\\;") != null or std.mem.indexOf(u8, path, "//") != null or
            std.mem.indexOf(u8, path, "/.") != null) return true;
        for (self.paths) |pattern| if (isMatch(pattern, path)) return true;
        return false;
    }

    /// Write the cache key to `out` and return its length, or null if it does not fit.
    pub fn writeKey(self: *const Site, request: *const Request, out: []u8) ?usize {
        var at: usize = 0;
        if (request.is_object_api) {
            const query = std.mem.indexOfScalar(u8, request.target, '?') orelse request.target.len;
            if (!append(out, &at, "cache:") or !append(out, &at, request.target[0..query])) return null;
        } else {
            const is_secure = request.scheme == .https and self.flags & Flag.any_scheme == 0;
            const start = if (is_secure) "https://" else "http://";
            if (!append(out, &at, start) or !append(out, &at, request.authority.slice())) return null;
            if (!self.appendTarget(request.target, out, &at)) return null;
            const is_cacheable = request.method == .get or request.method == .head;
            if (is_cacheable and implicit_vary.hasImplicitVary(request, self.flags) and !append(out, &at, implicit_vary.key_suffix)) return null;
        }
        return at;
    }

    /// Append the target with the query rules applied. Returns false if it does not fit.
    fn appendTarget(self: *const Site, target: []const u8, out: []u8, at: *usize) bool {
        const mark = std.mem.indexOfScalar(u8, target, '?') orelse return append(out, at, target);
        if (!self.hasQueryRules()) return append(out, at, target);
        if (!append(out, at, target[0..mark])) return false;
        if (self.flags & Flag.query_none != 0) return true;
        var kept: [parameter_count_max][]const u8 = undefined;
        var count: usize = 0;
        var parts = std.mem.splitScalar(u8, target[mark + 1 ..], '&');
        while (parts.next()) |part| {
            if (part.len == 0 or !self.keeps(nameOf(part))) continue;
            // neuro/cache/key.py has the same limit.
            if (count == kept.len) return append(out, at, target[mark..]);
            kept[count] = part;
            count += 1;
        }
        if (self.flags & Flag.query_sort != 0) std.mem.sort([]const u8, kept[0..count], {}, hasLesserName);
        for (kept[0..count], 0..) |part, index| {
            if (!append(out, at, if (index == 0) "?" else "&") or !append(out, at, part)) return false;
        }
        return true;
    }

    fn keeps(self: *const Site, name: []const u8) bool {
        if (self.flags & Flag.query_allow != 0 and !isListed(self.allow, name)) return false;
        return !isListed(self.deny, name);
    }
};

fn nameOf(part: []const u8) []const u8 {
    return part[0 .. std.mem.indexOfScalar(u8, part, '=') orelse part.len];
}

fn hasLesserName(_: void, left: []const u8, right: []const u8) bool {
    return std.mem.order(u8, nameOf(left), nameOf(right)) == .lt;
}

/// Whether `name` matches an entry, which is a name or a prefix ending in "*".
fn isListed(list: []const []const u8, name: []const u8) bool {
    for (list) |entry| {
        if (entry.len > 0 and entry[entry.len - 1] == '*') {
            if (std.mem.startsWith(u8, name, entry[0 .. entry.len - 1])) return true;
        } else if (std.mem.eql(u8, name, entry)) return true;
    }
    return false;
}

fn append(out: []u8, at: *usize, bytes: []const u8) bool {
    if (out.len - at.* < bytes.len) return false;
    @memcpy(out[at.*..][0..bytes.len], bytes);
    at.* += bytes.len;
    return true;
}

/// Whether a glob pattern ("*" only) matches all of `text`, case-insensitively. Keeps a single
/// backtrack point.
pub fn isMatch(pattern: []const u8, text: []const u8) bool {
    var p: usize = 0;
    var t: usize = 0;
    var star: ?usize = null;
    var resume_at: usize = 0;
    while (t < text.len) {
        if (p < pattern.len and pattern[p] == '*') {
            star = p;
            resume_at = t;
            p += 1;
        } else if (p < pattern.len and scan.lower(pattern[p]) == scan.lower(text[t])) {
            p += 1;
            t += 1;
        } else if (star) |back| {
            p = back + 1;
            resume_at += 1;
            t = resume_at;
        } else return false;
    }
    while (p < pattern.len and pattern[p] == '*') p += 1;
    return p == pattern.len;
}

const Host = struct { name: []const u8 = "", site: *const Site, row: u16 = 0 };

pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    /// Sorted by name. A wildcard is stored without its "*", so it starts with a dot, unlike any
    /// host.
    hosts: []Host = &.{},
    default: ?*const Site = &plain,
    default_row: u16 = 0,
    /// One in this many requests is sampled for the access log; 0 disables it.
    text_every: u32 = 0,
    /// Networks of trusted proxies.
    trusted: []const Network = &.{},
    /// Whether a trusted proxy's X-Forwarded-Host or `Forwarded: host=` replaces Host.
    trusts_forwarded_host: bool = false,
    /// Host patterns that serve the object API even though they have a site.
    object_hosts: []const []const u8 = &.{},
    generation: u64 = 0,
    next: ?*Table = null,

    const plain = Site{};
    /// The site of unconfigured hosts. Python sends the error response.
    const unknown = Site{ .flags = Flag.python };

    pub fn create(bytes: []const u8) error{ Invalid, OutOfMemory }!*Table {
        const self = try std.heap.c_allocator.create(Table);
        errdefer std.heap.c_allocator.destroy(self);
        self.* = .{ .arena = .init(std.heap.c_allocator) };
        errdefer self.arena.deinit();
        if (bytes.len > 0) try self.read(try self.arena.allocator().dupe(u8, bytes));
        return self;
    }

    pub fn destroy(self: *Table) void {
        self.arena.deinit();
        std.heap.c_allocator.destroy(self);
    }

    /// Return the site for a normalized authority.
    pub fn find(self: *const Table, authority: []const u8) *const Site {
        return self.findHost(authority).site;
    }

    /// Like `find`, but also return the host's counter row. Sites with equal rules share one
    /// `Site`.
    pub fn findHost(self: *const Table, authority: []const u8) Host {
        if (self.hosts.len > 0) {
            const host = hostOf(authority);
            if (self.lookUp(host)) |entry| return entry.*;
            var at: usize = 0;
            while (std.mem.indexOfScalarPos(u8, host, at, '.')) |dot| : (at = dot + 1) {
                if (self.lookUp(host[dot..])) |entry| return entry.*;
            }
        }
        return .{ .site = self.default orelse &unknown, .row = self.default_row };
    }

    /// Whether the request is for the object API: under /cache/, on a host that is listed for it or
    /// has no site.
    pub fn isObjectApi(self: *const Table, site: *const Site, request: *const Request) bool {
        if (!std.mem.startsWith(u8, request.target, object_api_prefix)) return false;
        if (site == &unknown or site == &plain) return true;
        const host = hostOf(request.authority.slice());
        for (self.object_hosts) |pattern| if (isMatch(pattern, host)) return true;
        return false;
    }

    fn lookUp(self: *const Table, name: []const u8) ?*Host {
        var low: usize = 0;
        var high = self.hosts.len;
        while (low < high) {
            const middle = low + (high - low) / 2;
            switch (std.mem.order(u8, self.hosts[middle].name, name)) {
                .eq => return &self.hosts[middle],
                .lt => low = middle + 1,
                .gt => high = middle,
            }
        }
        return null;
    }

    fn read(self: *Table, bytes: []const u8) error{ Invalid, OutOfMemory }!void {
        const memory = self.arena.allocator();
        var reader = Reader{ .bytes = bytes };
        if (try reader.word() != format_version) return error.Invalid;
        self.text_every = try reader.word();
        const networks = try reader.texts(memory);
        const trusted = try memory.alloc(Network, networks.len);
        for (networks, trusted) |text, *network| network.* = Network.read(text) orelse return error.Invalid;
        self.trusted = trusted;
        const count = try reader.word();
        if (count > site_count_max) return error.Invalid;
        self.default = null;
        var hosts: std.ArrayList(Host) = .empty;
        for (0..count) |_| {
            const site = try memory.create(Site);
            site.* = .{ .flags = try reader.word() };
            if (site.flags & ~Flag.all != 0) return error.Invalid;
            for (try reader.texts(memory)) |name| {
                if (std.mem.eql(u8, name, "*")) {
                    if (self.default != null) return error.Invalid;
                    self.default = site;
                } else try hosts.append(memory, .{
                    .name = if (std.mem.startsWith(u8, name, "*.")) name[1..] else name,
                    .site = site,
                });
            }
            site.allow = try reader.texts(memory);
            site.deny = try reader.texts(memory);
            site.paths = try reader.texts(memory);
            site.codings = try reader.texts(memory);
            site.cookies = try .init(memory, try reader.texts(memory));
        }
        std.mem.sort(Host, hosts.items, {}, isBefore);
        for (hosts.items, 0..) |host, index| {
            if (host.name.len == 0) return error.Invalid;
            if (index > 0 and std.mem.eql(u8, hosts.items[index - 1].name, host.name)) return error.Invalid;
        }
        self.hosts = hosts.items;
        if (!reader.isAtEnd()) for (try reader.texts(memory)) |text| try self.readRow(text);
        if (!reader.isAtEnd()) {
            self.trusts_forwarded_host = try reader.word() == 1;
            self.object_hosts = try reader.texts(memory);
        }
        if (!reader.isAtEnd()) return error.Invalid;
    }

    fn readRow(self: *Table, text: []const u8) error{Invalid}!void {
        if (text.len < 3) return error.Invalid;
        const row = std.mem.readInt(u16, text[0..2], .little);
        if (row >= row_count) return error.Invalid;
        const name = text[if (text[2] == '*') 3 else 2..];
        if (name.len == 0) self.default_row = row else (self.lookUp(name) orelse return error.Invalid).row = row;
    }

    fn isBefore(_: void, left: Host, right: Host) bool {
        return std.mem.order(u8, left.name, right.name) == .lt;
    }
};

/// Strip the port from a normalized authority. IPv6 brackets are kept.
fn hostOf(authority: []const u8) []const u8 {
    if (authority.len > 0 and authority[0] == '[') {
        return authority[0 .. (std.mem.indexOfScalar(u8, authority, ']') orelse authority.len - 1) + 1];
    }
    return authority[0 .. std.mem.indexOfScalar(u8, authority, ':') orelse authority.len];
}

const testing = std.testing;

fn expectTarget(site: *const Site, target: []const u8, expected: []const u8) !void {
    var out: [256]u8 = undefined;
    var at: usize = 0;
    try testing.expect(site.appendTarget(target, &out, &at));
    try testing.expectEqualStrings(expected, out[0..at]);
}

test "query rules choose and sort whole parameters" {
    try expectTarget(&.{}, "/a?b=&&a", "/a?b=&&a");
    try expectTarget(&.{ .flags = Flag.query_none }, "/a?b=1", "/a");
    const ignoring = Site{ .deny = &.{ "utm_*", "gclid" } };
    try expectTarget(&ignoring, "/a?utm_x=1;b=2&c=3&gclid=&gclidx=1&utm_", "/a?c=3&gclidx=1");
    try expectTarget(&ignoring, "/a?utm_x=1", "/a");
    try expectTarget(&ignoring, "/a?%75tm_x=1", "/a?%75tm_x=1");
    const sorting = Site{ .flags = Flag.query_sort };
    try expectTarget(&sorting, "/?b=2&a=2&b=1&a=1&", "/?a=2&a=1&b=2&b=1");
    const allowing = Site{ .flags = Flag.query_allow, .allow = &.{"id*"}, .deny = &.{"idx"} };
    try expectTarget(&allowing, "/?id=1&idx=2&ido=3&x=4", "/?id=1&ido=3");
    var small: [3]u8 = undefined;
    var at: usize = 0;
    try testing.expect(!sorting.appendTarget("/a?b", &small, &at));
}

test "patterns match the whole path" {
    for ([_][2][]const u8{ .{ "/a/*", "/a/" }, .{ "*.css", "/x/y.css" }, .{ "/*/b", "/a/b/b" }, .{ "*", "" }, .{ "/a", "/a" } }) |pair| {
        try testing.expect(isMatch(pair[0], pair[1]));
    }
    for ([_][2][]const u8{ .{ "/a/*", "/a" }, .{ "*.css", "/x.css/" }, .{ "/a", "/a/" }, .{ "/*/b", "/a/c" }, .{ "", "/" } }) |pair| {
        try testing.expect(!isMatch(pair[0], pair[1]));
    }
    const site = Site{ .paths = &.{"/private/*"} };
    try testing.expect(site.guardsPath("/private/a?b"));
    try testing.expect(!site.guardsPath("/public?/private/"));
    for ([_][]const u8{ "/%70rivate/a", "//private/a", "/x/../private/a", "/x\\private", "/private;a/b", "/PRIVATE/a" }) |odd| {
        try testing.expect(site.guardsPath(odd));
    }
}

test "a table finds exact hosts, then the longest wildcard, then the default" {
    var bytes: [512]u8 = undefined;
    var length: usize = 0;
    const put = struct {
        fn word(out: []u8, at: *usize, value: u32) void {
            std.mem.writeInt(u32, out[at.*..][0..4], value, .little);
            at.* += 4;
        }
        fn list(out: []u8, at: *usize, texts: []const []const u8) void {
            word(out, at, @intCast(texts.len));
            for (texts) |text| {
                word(out, at, @intCast(text.len));
                _ = append(out, at, text);
            }
        }
    };
    for ([_]u32{ format_version, 0, 0, 3 }) |value| put.word(&bytes, &length, value);
    const hosts = [_][]const []const u8{ &.{ "a.example", "*.example" }, &.{ "*.b.example", "[::1]" }, &.{"*"} };
    for (hosts, 0..) |names, index| {
        put.word(&bytes, &length, @intCast(index));
        put.list(&bytes, &length, names);
        for (0..5) |_| put.list(&bytes, &length, &.{});
    }
    const table = try Table.create(bytes[0..length]);
    defer table.destroy();
    for ([_]struct { []const u8, u32 }{
        .{ "a.example", 0 }, .{ "a.example:81", 0 }, .{ "x.y.example", 0 }, .{ "c.b.example", 1 },
        .{ "b.example", 0 }, .{ "example", 2 },      .{ "", 2 },            .{ "[::1]:80", 1 },
        .{ "[::1]", 1 },     .{ "127.0.0.1", 2 },    .{ "aexample", 2 },
    }) |case| try testing.expectEqual(case[1], table.find(case[0]).flags);
    for (0..length) |cut| try testing.expectError(error.Invalid, Table.create(bytes[0..@max(cut, 1)]));
}
