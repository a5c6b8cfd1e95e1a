//! Remembers which URLs have a response that only a site rule makes cacheable, and which request
//! headers it varies by; see fetch/drivers/reducing.zig.
//!
//! The table is direct-mapped, and all threads use it without locks. An entry that is lost or
//! outdated costs one origin request.

const std = @import("std");
const Atomic = std.atomic.Value;

/// 1 MiB, of which only the used pages become resident.
const slot_count = 1 << 18;
/// Few origins reject reduced requests, so a small table is enough.
const rejection_slot_count = 1 << 12;
/// How long requests stay complete after a rejection. A hit-for-miss lasts as long.
const rejection_s = 120;
/// After this many URLs of a site in a row, a new one is expected to have the same header in Vary.
const vary_run_min = 3;

/// What the latest response for a URL was.
pub const Kind = enum(u2) {
    unknown,
    not_shared,
    /// Only a rule made it cacheable.
    shared,
    /// It was cacheable without a rule.
    cacheable,
};

/// `value` is a `Kind` for a URL, and 1 for a header in the Vary of a URL. For a header and a site,
/// it is the number of the site's latest URLs that had the header in Vary.
const Entry = packed struct(u32) { value: u2 = 0, tag: u30 = 0 };

/// Why the response to a reduced request could not be shared. Each is the name of a `Reason`.
pub const RejectionCause = enum(u2) { copy_refused, personal_form, unreadable_page };

const Rejection = packed struct(u64) {
    tag: u20 = 0,
    /// A part of the hash of the last client whose reduced request was rejected.
    client: u11 = 0,
    is_for_all: bool = false,
    cause: RejectionCause = .copy_refused,
    until_s: u30 = 0,
};

/// The hash of a URL, and its site.
pub const Key = struct { url: u64, site_id: u32 };

pub const SharedUrls = struct {
    slots: [slot_count]Atomic(Entry) = @splat(.init(.{})),
    rejections: [rejection_slot_count]Atomic(Rejection) = @splat(.init(.{})),

    pub fn find(self: *const SharedUrls, url: u64) Kind {
        return std.enums.fromInt(Kind, self.read(url)) orelse .unknown;
    }

    pub fn record(self: *SharedUrls, url: u64, kind: Kind) void {
        if (self.find(url) != kind) self.write(url, @backingInt(kind));
    }

    /// Whether the URL's response is expected to list the header with this lowercase name in Vary.
    /// For a new URL, the latest ones of its site decide.
    pub fn variesBy(self: *const SharedUrls, key: Key, name: []const u8) bool {
        if (self.find(key.url) != .unknown) return self.read(hashName(key.url, name)) != 0;
        return self.read(hashName(hashSite(key), name)) == vary_run_min;
    }

    pub fn recordVary(self: *SharedUrls, key: Key, name: []const u8, is_listed: bool) void {
        const was_listed = self.read(hashName(key.url, name)) != 0;
        if (is_listed and was_listed) return;
        if (is_listed != was_listed) self.write(hashName(key.url, name), @intFromBool(is_listed));
        const run = hashName(hashSite(key), name);
        if (is_listed) {
            self.write(run, self.read(run) +| 1);
        } else if (self.read(run) != 0) {
            self.write(run, 0);
        }
    }

    /// Record that the origin has rejected a client's reduced request, and accepted its complete
    /// one, as a firewall may. The cause may be that client, so this affects the other clients only
    /// once it has happened to a second one.
    pub fn recordRejection(
        self: *SharedUrls,
        url: u64,
        client: u64,
        cause: RejectionCause,
        now_ms: u64,
    ) void {
        var rejection = Rejection{
            .cause = cause,
            .tag = @truncate(tagOf(url)),
            .client = @truncate(client),
            .until_s = @truncate(now_ms / std.time.ms_per_s + rejection_s),
        };
        if (self.findRejection(url, now_ms)) |previous| {
            rejection.is_for_all = previous.is_for_all or previous.client != rejection.client;
        }
        self.rejections[url % rejection_slot_count].store(rejection, .monotonic);
    }

    /// Whether the origin is expected to reject the reduced request of this client, or with null
    /// that of any client.
    pub fn isRejected(self: *const SharedUrls, url: u64, client: ?u64, now_ms: u64) bool {
        const rejection = self.findRejection(url, now_ms) orelse return false;
        if (rejection.is_for_all) return true;
        return rejection.client == @as(u11, @truncate(client orelse return false));
    }

    /// If the reduced request of some client has been rejected recently, return why.
    pub fn findRejectionCause(self: *const SharedUrls, url: u64, now_ms: u64) ?RejectionCause {
        return (self.findRejection(url, now_ms) orelse return null).cause;
    }

    fn findRejection(self: *const SharedUrls, url: u64, now_ms: u64) ?Rejection {
        const rejection = self.rejections[url % rejection_slot_count].load(.monotonic);
        if (rejection.tag != @as(u20, @truncate(tagOf(url)))) return null;
        return if (now_ms / std.time.ms_per_s < rejection.until_s) rejection else null;
    }

    fn read(self: *const SharedUrls, hash: u64) u2 {
        const entry = self.slots[hash % slot_count].load(.monotonic);
        return if (entry.tag == tagOf(hash)) entry.value else 0;
    }

    fn write(self: *SharedUrls, hash: u64, value: u2) void {
        self.slots[hash % slot_count].store(.{ .value = value, .tag = tagOf(hash) }, .monotonic);
    }

    fn hashName(hash: u64, name: []const u8) u64 {
        return std.hash.Wyhash.hash(hash, name);
    }

    fn hashSite(key: Key) u64 {
        return std.hash.Wyhash.hash(key.site_id, "site");
    }

    fn tagOf(hash: u64) u30 {
        return @truncate(hash >> 32);
    }
};

const testing = std.testing;

fn createTable() !*SharedUrls {
    const table = try testing.allocator.create(SharedUrls);
    @memset(&table.slots, .init(.{}));
    @memset(&table.rejections, .init(.{}));
    return table;
}

test "shared URLs: a new URL varies like the latest ones of its site" {
    const table = try createTable();
    defer testing.allocator.destroy(table);
    const new = Key{ .url = 100, .site_id = 9 };
    for (1..vary_run_min + 1) |url| {
        try testing.expect(!table.variesBy(new, "dpr"));
        table.record(url, .shared);
        for (0..vary_run_min) |_| table.recordVary(.{ .url = url, .site_id = 9 }, "dpr", true);
    }
    try testing.expect(table.variesBy(new, "dpr") and !table.variesBy(new, "width"));
    try testing.expectEqual(.unknown, table.find(1 + (1 << 32)));
    table.recordVary(.{ .url = 50, .site_id = 9 }, "dpr", false);
    try testing.expect(!table.variesBy(new, "dpr"));
    try testing.expect(table.variesBy(.{ .url = 1, .site_id = 9 }, "dpr"));
}

test "shared URLs: a rejection affects all clients after a second one, and expires" {
    const table = try createTable();
    defer testing.allocator.destroy(table);
    for (0..2) |_| table.recordRejection(7, 1, .copy_refused, 0);
    try testing.expect(table.isRejected(7, 1, 0));
    try testing.expect(!table.isRejected(7, 2, 0));
    try testing.expect(!table.isRejected(8, 1, 0));
    table.recordRejection(7, 2, .copy_refused, 0);
    try testing.expect(table.isRejected(7, null, 0));
    try testing.expect(!table.isRejected(7, 2, rejection_s * std.time.ms_per_s));
}
