//! The URLs that each site has published, which are the only pages that a recipe shares; see
//! fetch/drivers/publishing.zig.
//!
//! Python sends each site's sitemap and robots.txt. The engine adds the links of the pages that it
//! stores. A URL is identified by its request target, because the hosts of a site have the same
//! pages.

const std = @import("std");
const sys = @import("../../sys.zig");
const encoding = @import("../../encoding.zig");
const Mutex = @import("../../threads.zig").Mutex;
const Pattern = @import("../../rules/wildcard.zig").Pattern;
const RecentSet = @import("recent_set.zig").RecentSet;

const allocator = sys.allocator;

/// The links of all sites, in 2 MiB. A lost link returns when a page that has it is fetched.
const link_count = 1 << 19;
/// The longest request target that can be published.
const target_bytes_max = 8192;

/// What a site's own files publish.
pub const Publication = struct {
    /// The results of `hashTarget` for the sitemap's pages, in any order and in little endian.
    listed: []const u8,
    /// The rules of robots.txt in order of precedence.
    robots: []const RobotsRule,
};

pub const RobotsRule = struct {
    /// The literal parts between the wildcards of a pattern for the whole target, decoded.
    parts: []const []const u8,
    is_allowed: bool,
};

/// How a URL that is not in the sitemap has become known.
pub const Source = enum {
    /// A shared page links to it. That counts only if robots.txt allows the URL.
    link,
    /// The background checks or a peer have found it to be published.
    node,
};

const Site = struct {
    arena: std.heap.ArenaAllocator,
    /// Sorted.
    listed: []const u64,
    robots: []const RobotsRule,

    fn create(encoded: []const u8) encoding.Error!Site {
        var arena = std.heap.ArenaAllocator.init(allocator);
        errdefer arena.deinit();
        const memory = arena.allocator();
        const publication = try encoding.decode(Publication, try memory.dupe(u8, encoded), memory);
        if (publication.listed.len % @sizeOf(u64) != 0) return error.Invalid;
        for (publication.robots) |rule| {
            if (rule.parts.len == 0) return error.Invalid;
        }
        const listed = try memory.alloc(u64, publication.listed.len / @sizeOf(u64));
        @memcpy(std.mem.sliceAsBytes(listed), publication.listed);
        std.mem.sortUnstable(u64, listed, {}, std.sort.asc(u64));
        return .{ .arena = arena, .listed = listed, .robots = publication.robots };
    }
};

/// Thread-safe.
pub const PublishedUrls = struct {
    mutex: Mutex = .{},
    sites: std.AutoArrayHashMapUnmanaged(u32, Site) = .empty,
    found: RecentSet(link_count) = .{},

    pub fn deinit(self: *PublishedUrls) void {
        for (self.sites.values()) |site| site.arena.deinit();
        self.sites.deinit(allocator);
    }

    /// Replace the encoded `Publication` of a site.
    pub fn set(self: *PublishedUrls, site_id: u32, encoded: []const u8) encoding.Error!void {
        const site = try Site.create(encoded);
        errdefer site.arena.deinit();
        self.mutex.lock();
        defer self.mutex.unlock();
        if (try self.sites.fetchPut(allocator, site_id, site)) |old| old.value.arena.deinit();
    }

    pub fn remove(self: *PublishedUrls, site_id: u32) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.sites.fetchSwapRemove(site_id)) |old| old.value.arena.deinit();
    }

    pub fn add(self: *PublishedUrls, site_id: u32, source: Source, target_hash: u64) void {
        self.found.add(keyOf(site_id, source, target_hash));
    }

    pub fn has(self: *const PublishedUrls, site_id: u32, source: Source, target_hash: u64) bool {
        return self.found.has(keyOf(site_id, source, target_hash));
    }

    /// Whether the site's sitemap lists a URL.
    pub fn isListed(self: *PublishedUrls, site_id: u32, target_hash: u64) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return false;
        return std.sort.binarySearch(u64, site.listed, target_hash, compare) != null;
    }

    /// Whether robots.txt allows a request target, or null if it has not been read. Mirrors
    /// `Robots.allows` in neuro/edge/parsing/robots.py (RFC 9309 section 2.2.2).
    pub fn isAllowed(self: *PublishedUrls, site_id: u32, target: []const u8) ?bool {
        var buffer: [target_bytes_max]u8 = undefined;
        const decoded = decode(target, "/", &buffer) orelse return false;
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return null;
        for (site.robots) |rule| {
            if ((Pattern{ .parts = rule.parts }).matches(.exact, decoded)) return rule.is_allowed;
        }
        return true;
    }
};

/// Return a hash of a request target that is the same on all nodes, and for equivalent spellings of
/// its percent-encoding. Returns null if the target is too long.
pub fn hashTarget(target: []const u8) ?u64 {
    var buffer: [target_bytes_max]u8 = undefined;
    return std.hash.XxHash64.hash(0, decode(target, "/?#&=;+%", &buffer) orelse return null);
}

/// Decode all escapes except those of the bytes in `reserved`, which become uppercase.
fn decode(target: []const u8, reserved: []const u8, buffer: *[target_bytes_max]u8) ?[]const u8 {
    if (target.len > buffer.len) return null;
    if (std.mem.indexOfScalar(u8, target, '%') == null) return target;
    var decoded = std.ArrayList(u8).initBuffer(buffer);
    var rest = target;
    while (rest.len > 0) {
        var byte: [1]u8 = undefined;
        if (rest[0] == '%' and rest.len >= 3 and isHex(rest[1..3], &byte)) {
            const escape = "%" ++ std.fmt.bytesToHex(byte, .upper);
            const is_reserved = std.mem.indexOfScalar(u8, reserved, byte[0]) != null;
            decoded.appendSliceAssumeCapacity(if (is_reserved) escape else &byte);
            rest = rest[3..];
        } else {
            decoded.appendAssumeCapacity(rest[0]);
            rest = rest[1..];
        }
    }
    return decoded.items;
}

fn isHex(digits: []const u8, byte: *[1]u8) bool {
    _ = std.fmt.hexToBytes(byte, digits) catch return false;
    return true;
}

fn keyOf(site_id: u32, source: Source, target_hash: u64) u64 {
    const parts = [_]u64{ site_id, @backingInt(source), target_hash };
    return std.hash.Wyhash.hash(0, std.mem.asBytes(&parts));
}

fn compare(one: u64, other: u64) std.math.Order {
    return std.math.order(one, other);
}

test "published URLs: the spelling of an escape does not matter, except for a delimiter" {
    try std.testing.expectEqual(hashTarget("/café%2f%zz%"), hashTarget("/caf%c3%A9%2F%zz%"));
    try std.testing.expect(hashTarget("/a/b") != hashTarget("/a%2Fb"));
    try std.testing.expect(hashTarget("/s?q=a&delete=1") != hashTarget("/s?q=a%26delete%3D1"));
}
