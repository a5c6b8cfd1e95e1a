//! Decides which cached responses of a site with background checks are outdated, and which pages
//! may be served after their TTL. This is rule 5 of neuro/features/freshness.
//!
//! Each site has a cutoff: the time at which it may last have changed. A response that was fetched
//! before the cutoff is outdated, whatever its TTL, and must be revalidated before it is served.
//! The checks cannot request every URL, so this is what makes a replaced logo or a translation
//! appear. Only the one variant of a page that the checks do request has a cutoff of its own.
//!
//! A site's watcher publishes the cutoffs and a list of its pages to each node of its region. A
//! request therefore waits for neither Python nor another node, as with Varnish's grace. If the
//! watcher stops, its permission to serve expired pages ends, but the cutoffs remain.

const std = @import("std");
const sys = @import("../sys.zig");
const encoding = @import("../encoding.zig");
const change_feed = @import("../slab/change_feed.zig");
const metadata = @import("../http/caching/metadata.zig");
const object_layout = @import("../arena/object_layout.zig");
const purge = @import("../slab/purge/purge.zig");
const Lines = @import("../http/response_parser.zig").Lines;
const ListIterator = @import("../http/headers.zig").ListIterator;
const Mutex = @import("../threads.zig").Mutex;
const Object = object_layout.Object;

const allocator = sys.allocator;

/// The clients of one site that may wait for outdated pages at once. After a deployment, all pages
/// are outdated, and the origin could not render them for every visitor.
const waiting_max = 2;
/// The time after which a client no longer counts as waiting.
const wait_ms_max = 10_000;
const summary_count = 1024;
const current_count = 8192;

/// How to respond with an expired or outdated copy.
pub const Decision = enum {
    /// Serve it at once, and revalidate it in the background.
    serve,
    wait,
    /// Wait, unless `waiting_max` other clients do. A check of the page is queued.
    wait_if_few,
    /// Leave the decision to the staleness budget.
    budget,
};

/// Whether the checks of a site request a URL.
pub const Listing = enum {
    listed,
    unlisted,
    /// The list lacks the URL, but can hold only a part of the site's sitemap.
    unknown,
};

/// Simultaneous readings of the monotonic clock and the wall clock.
pub const Now = struct {
    monotonic_ms: u64,
    wall_ms: u64,

    /// Return the monotonic time at which a second of the wall clock began.
    fn toMonotonicMs(self: Now, wall_s: u64) i64 {
        return @bitCast(wall_s *% std.time.ms_per_s -% self.wall_ms +% self.monotonic_ms);
    }
};

/// Which cutoff applies to a response.
const Class = enum {
    /// A page, a feed or other text, but not a stylesheet or a script.
    document,
    file,
    /// None does. A file in slices may be too large to fetch again, and an `immutable` one gets a
    /// new URL when it changes (RFC 8246).
    permanent,
};

/// A response in the cache of this node or of a peer.
pub const Copy = struct {
    site_id: u32,
    /// Its primary key, or its variant key with any nonce.
    key: []const u8,
    header_lines: []const u8,
    /// Those of arena/object_layout.zig.
    flags: u32,
    born_s: u64,
    request_time_s: u64,

    /// The result points into the object.
    pub fn of(object: *const Object) Copy {
        return .{
            .site_id = object.owner,
            .key = object.key(),
            .header_lines = object.headers(),
            .flags = object.flags(),
            .born_s = object.born(),
            .request_time_s = metadata.readRequestTime(object.meta()) catch 0,
        };
    }

    /// Return the second of its last origin request. `born_s` alone can be too early because of
    /// the origin's `Age` or clock, and a 304 does not always update `request_time_s`.
    fn fetchedS(self: Copy, now: Now) u64 {
        const is_plausible = self.request_time_s <= now.wall_ms / std.time.ms_per_s;
        return @max(self.born_s, if (is_plausible) self.request_time_s else 0);
    }

    /// Mirrors `is_document` in neuro/features/freshness/stored_copies.py.
    fn classify(self: Copy) Class {
        const line = Lines.find(self.header_lines, "content-type");
        const media_type = if (line) |found| found.value else "";
        if (std.ascii.startsWithIgnoreCase(media_type, "text/html")) return .document;
        if (self.flags & object_layout.flag_no_direct_hit != 0) return .permanent;
        if (self.isImmutable()) return .permanent;
        for ([_][]const u8{ "text/css", "text/javascript", "image/" }) |start| {
            if (std.ascii.startsWithIgnoreCase(media_type, start)) return .file;
        }
        for ([_][]const u8{ "json", "xml", "text/" }) |part| {
            if (std.ascii.findIgnoreCase(media_type, part) != null) return .document;
        }
        return .file;
    }

    fn isImmutable(self: Copy) bool {
        var lines = Lines{ .rest = self.header_lines };
        while (lines.next()) |line| {
            if (!line.is("cache-control") and !line.is("cdn-cache-control")) continue;
            var directives = ListIterator{ .rest = line.value };
            while (directives.next()) |directive| {
                if (std.ascii.eqlIgnoreCase(directive, "immutable")) return true;
            }
        }
        return false;
    }
};

/// A copy that is expired or outdated, and the client that requests it.
pub const Request = struct {
    copy: Copy,
    age_s: u64,
    /// Whether the origin has set the TTL, rather than a rule.
    has_origin_ttl: bool,
    is_for_crawler: bool,
};

/// `encode_page` in neuro/engine/checked_pages.py documents the fields.
pub const Page = extern struct {
    key_hash: u64,
    cutoff_ms: i64,
    variant: u32,
    flags: packed struct(u32) {
        is_ttl_known: bool,
        is_ttl_final: bool,
        is_stable: bool,
        is_swept: bool,
        is_queued: bool,
        is_variant_known: bool,
        unused: u26,
    },

    /// Whether the checks of this page request the variant with this key.
    fn checksVariant(self: Page, key: []const u8) bool {
        return !self.flags.is_variant_known or self.variant == hashVariant(key);
    }

    fn isBefore(_: void, self: Page, other: Page) bool {
        return self.key_hash < other.key_hash;
    }

    fn compare(key_hash: u64, page: Page) std.math.Order {
        return std.math.order(key_hash, page.key_hash);
    }
};

/// The pages of one site that background checks keep current. Times are on the clock of the node
/// that runs the checks. `CheckedList` in neuro/engine/checked_pages.py documents the fields.
pub const List = struct {
    checked_until_ms: u56,
    pages_cutoff_ms: u56,
    files_cutoff_ms: u56,
    age_s_max: u64,
    is_ttl_mostly_final: bool,
    serves_crawlers: bool,
};

/// A new list for a site, as Python sends it.
pub const Update = struct {
    /// The present time on the clock of `list`.
    sent_ms: u56,
    list: List,
    /// An array of `Page`, in any order.
    pages: []const u8,
    is_partial: bool,
};

const Waiter = struct { miss_id: u64 = 0, until_ms: u64 = 0 };

const Site = struct {
    list: List,
    /// Sorted by `key_hash`.
    pages: []const Page,
    is_partial: bool,
    /// The watcher's clock minus this node's.
    offset_ms: i64,
    waiters: [waiting_max]Waiter,

    fn findPage(self: *const Site, key_hash: u64) ?Page {
        const index = std.sort.binarySearch(Page, self.pages, key_hash, Page.compare);
        return self.pages[index orelse return null];
    }

    /// Whether a copy was fetched before a cutoff. Objects have only whole seconds, so the second
    /// of the cutoff counts as before it. The present second does not, or else no fetch could
    /// produce a current copy until that second had ended.
    fn isBeforeCutoff(self: *const Site, copy: Copy, cutoff_ms: i64, now: Now) bool {
        const fetched_s = copy.fetchedS(now);
        return fetched_s < now.wall_ms / std.time.ms_per_s and
            @max(0, now.toMonotonicMs(fetched_s) + self.offset_ms) < cutoff_ms;
    }

    fn isDocumentOutdated(self: *const Site, copy: Copy, listed: ?Page, now: Now) bool {
        var cutoff_ms: i64 = self.list.pages_cutoff_ms;
        if (listed) |page| {
            const is_checked = page.checksVariant(copy.key);
            cutoff_ms = if (is_checked) page.cutoff_ms else @max(cutoff_ms, page.cutoff_ms);
        }
        return self.isBeforeCutoff(copy, cutoff_ms, now);
    }

    fn decideOnDocument(self: *const Site, request: Request, listed: ?Page, now: Now) Decision {
        const is_outdated = self.isDocumentOutdated(request.copy, listed, now);
        const now_ms = @as(i64, @intCast(now.monotonic_ms)) + self.offset_ms;
        const is_watched = now_ms <= self.list.checked_until_ms;
        const page = listed orelse {
            // Crawlers request many unchecked pages, rarely, and submit no forms. They get a copy
            // of any age, and their request causes its revalidation.
            const may_serve = self.list.serves_crawlers and !request.has_origin_ttl and is_watched;
            if (may_serve and request.is_for_crawler) return .serve;
            return if (is_outdated) .wait else .budget;
        };
        const flags = page.flags;
        if (if (flags.is_ttl_known) flags.is_ttl_final else self.list.is_ttl_mostly_final) {
            return .wait;
        }
        const is_too_old = request.age_s > self.list.age_s_max;
        const is_in_budget = !is_watched or is_too_old or
            (request.has_origin_ttl and !flags.is_stable);
        if (!is_outdated) return if (is_in_budget) .budget else .serve;
        if (!flags.is_swept) return if (request.is_for_crawler and !is_in_budget) .serve else .wait;
        const is_queued = flags.is_queued and page.checksVariant(request.copy.key);
        return if (is_queued and !is_too_old) .wait_if_few else .wait;
    }
};

/// A summary of all sites whose IDs are equal modulo `summary_count`.
const Summary = struct {
    /// Their latest cutoff, in monotonic time.
    cutoff_ms: std.atomic.Value(i64) = .init(std.math.minInt(i64)),
    /// Changes with each of their lists.
    version: std.atomic.Value(u32) = .init(0),
};

/// The lists of all sites. Thread-safe.
pub const CheckedPages = struct {
    mutex: Mutex = .{},
    sites: std.AutoArrayHashMapUnmanaged(u32, Site) = .empty,
    /// A hit needs no lock if its object is newer than all cutoffs in its site's summary.
    summaries: [summary_count]Summary = @splat(.{}),
    /// Nor does it if the object was found current under the present list, as most checked pages
    /// are. Each slot has a hash of the object and of the summary's version.
    current: [current_count]std.atomic.Value(u64) = @splat(.init(0)),
    /// The expired responses that were served, and the sum of their fetch times.
    served_count: std.atomic.Value(u64) = .init(0),
    saved_us: std.atomic.Value(u64) = .init(0),

    pub fn deinit(self: *CheckedPages) void {
        for (self.sites.values()) |site| allocator.free(site.pages);
        self.sites.deinit(allocator);
    }

    /// Replace the list of a site. An error removes it.
    pub fn set(self: *CheckedPages, site_id: u32, update: Update, now_ms: u64) encoding.Error!void {
        errdefer self.remove(site_id);
        var site = try createSite(update, now_ms);
        errdefer allocator.free(site.pages);
        var latest_ms: i64 = @max(site.list.pages_cutoff_ms, site.list.files_cutoff_ms);
        for (site.pages) |page| latest_ms = @max(latest_ms, page.cutoff_ms);
        self.mutex.lock();
        defer self.mutex.unlock();
        const entry = try self.sites.getOrPut(allocator, site_id);
        if (entry.found_existing) {
            site.waiters = entry.value_ptr.waiters;
            allocator.free(entry.value_ptr.pages);
        }
        entry.value_ptr.* = site;
        const summary = &self.summaries[site_id % summary_count];
        _ = summary.cutoff_ms.fetchMax(latest_ms -| site.offset_ms, .monotonic);
        _ = summary.version.fetchAdd(1, .release);
    }

    pub fn remove(self: *CheckedPages, site_id: u32) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.sites.fetchSwapRemove(site_id)) |old| allocator.free(old.value.pages);
    }

    /// Return a number that changes whenever a cutoff of the site advances by a second or more.
    pub fn findEpoch(self: *const CheckedPages, site_id: u32) u64 {
        const cutoff_ms = self.summaries[site_id % summary_count].cutoff_ms.load(.monotonic);
        return @bitCast(@divFloor(cutoff_ms, std.time.ms_per_s));
    }

    /// Whether an object was fetched before its cutoff.
    pub inline fn isOutdated(self: *CheckedPages, object: *const Object, now: Now) bool {
        const summary = &self.summaries[object.owner % summary_count];
        if (now.toMonotonicMs(object.born()) >= summary.cutoff_ms.load(.monotonic)) return false;
        return self.isOldOutdated(object, summary.version.load(.acquire), now);
    }

    fn isOldOutdated(self: *CheckedPages, object: *const Object, version: u32, now: Now) bool {
        const identity = [_]u32{ object.owner, object.born(), version };
        const hash = std.hash.Wyhash.hash(object.hash, std.mem.asBytes(&identity));
        const slot = &self.current[object.hash % current_count];
        if (slot.load(.monotonic) == hash) return false;
        const copy = Copy.of(object);
        if (self.isCopyOutdated(copy, now)) return true;
        // A copy from the present second may be outdated in the next one.
        if (copy.fetchedS(now) < now.wall_ms / std.time.ms_per_s) slot.store(hash, .monotonic);
        return false;
    }

    /// Like `isOutdated`, for a response that is not stored in this form yet.
    pub fn isCopyOutdated(self: *CheckedPages, copy: Copy, now: Now) bool {
        const class = copy.classify();
        if (class == .permanent) return false;
        const key_hash = if (class == .document) hashKey(purge.primaryOf(copy.key)) else 0;
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(copy.site_id) orelse return false;
        if (class == .file) return site.isBeforeCutoff(copy, site.list.files_cutoff_ms, now);
        return site.isDocumentOutdated(copy, site.findPage(key_hash), now);
    }

    /// Decide whether a client gets a copy that is expired or outdated.
    pub fn decide(self: *CheckedPages, request: Request, now: Now) Decision {
        const copy = request.copy;
        if (copy.classify() != .document) {
            return if (self.isCopyOutdated(copy, now)) .wait else .budget;
        }
        const key_hash = hashKey(purge.primaryOf(copy.key));
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(copy.site_id) orelse return .budget;
        return site.decideOnDocument(request, site.findPage(key_hash), now);
    }

    pub fn find(self: *CheckedPages, site_id: u32, primary_key: []const u8) Listing {
        const key_hash = hashKey(primary_key);
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return .unlisted;
        if (site.findPage(key_hash) != null) return .listed;
        return if (site.is_partial) .unknown else .unlisted;
    }

    /// Count a miss as waiting for an outdated page, or return false if enough others are.
    pub fn tryBeginWait(self: *CheckedPages, site_id: u32, miss_id: u64, now_ms: u64) bool {
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return true;
        for (&site.waiters) |*waiter| {
            if (now_ms < waiter.until_ms) continue;
            waiter.* = .{ .miss_id = miss_id, .until_ms = now_ms + wait_ms_max };
            return true;
        }
        return false;
    }

    pub fn endWait(self: *CheckedPages, site_id: u32, miss_id: u64) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return;
        for (&site.waiters) |*waiter| {
            if (waiter.miss_id == miss_id) waiter.* = .{};
        }
    }

    pub fn recordServed(self: *CheckedPages, fetch_time_us: u64) void {
        _ = self.served_count.fetchAdd(1, .monotonic);
        _ = self.saved_us.fetchAdd(fetch_time_us, .monotonic);
    }
};

fn hashKey(primary_key: []const u8) u64 {
    return std.mem.readInt(u64, change_feed.digestOf(primary_key)[0..8], .little);
}

/// Return a checksum of a variant key without its nonce, which differs between nodes, or 0 for a
/// primary key. Mirrored in `hash_variant` in neuro/engine/checked_pages.py.
fn hashVariant(key: []const u8) u32 {
    const rest = std.mem.cutPrefix(u8, key, purge.variant_prefix) orelse return 0;
    _, const after_nonce = std.mem.cutScalar(u8, rest, ':') orelse return 0;
    return std.hash.Crc32.hash(after_nonce);
}

fn createSite(update: Update, now_ms: u64) encoding.Error!Site {
    const encoded = update.pages;
    if (encoded.len % @sizeOf(Page) != 0) return error.Invalid;
    const pages = try allocator.alloc(Page, encoded.len / @sizeOf(Page));
    @memcpy(std.mem.sliceAsBytes(pages), encoded);
    std.mem.sortUnstable(Page, pages, {}, Page.isBefore);
    const offset_ms = @as(i64, update.sent_ms) - @as(i64, @intCast(now_ms));
    return .{
        .list = update.list,
        .pages = pages,
        .is_partial = update.is_partial,
        .offset_ms = offset_ms,
        .waiters = @splat(.{}),
    };
}

test "a waiting client frees its place when it ends, or after a time" {
    var checked = CheckedPages{};
    defer checked.deinit();
    const empty_list = std.mem.zeroes(Update);
    try checked.set(7, empty_list, 0);
    for (1..waiting_max + 1) |id| try std.testing.expect(checked.tryBeginWait(7, id, 0));
    try checked.set(7, empty_list, 1);
    try std.testing.expect(!checked.tryBeginWait(7, 10, 1));
    checked.endWait(7, 1);
    try std.testing.expect(checked.tryBeginWait(7, 10, 1));
    try std.testing.expect(!checked.tryBeginWait(7, 11, wait_ms_max - 1));
    try std.testing.expect(checked.tryBeginWait(7, 11, wait_ms_max));
}

test "a malformed list removes the previous one" {
    var checked = CheckedPages{};
    defer checked.deinit();
    const empty_list = std.mem.zeroes(Update);
    const bytes: [@sizeOf(Page)]u8 = @splat(0);
    for (1..bytes.len) |length| {
        var malformed = empty_list;
        malformed.pages = bytes[0..length];
        try checked.set(7, empty_list, 0);
        try std.testing.expectError(error.Invalid, checked.set(7, malformed, 0));
        try std.testing.expectEqual(0, checked.sites.count());
    }
}

test "a copy is outdated if its last origin request precedes the cutoff" {
    const site = Site{
        .list = undefined,
        .pages = &.{},
        .is_partial = false,
        .offset_ms = 0,
        .waiters = undefined,
    };
    // The wall clock is 1,000 s ahead, and the cutoff is in its second 1,010.
    const cutoff_ms = 10_500;
    const Case = struct { born_s: u64, request_time_s: u64, now_s: u64, is_outdated: bool };
    for ([_]Case{
        .{ .born_s = 1_009, .request_time_s = 1_009, .now_s = 10, .is_outdated = true },
        .{ .born_s = 1_010, .request_time_s = 1_010, .now_s = 10, .is_outdated = false },
        .{ .born_s = 1_010, .request_time_s = 1_010, .now_s = 11, .is_outdated = true },
        .{ .born_s = 1_011, .request_time_s = 1_000, .now_s = 20, .is_outdated = false },
        .{ .born_s = 500, .request_time_s = 1_011, .now_s = 20, .is_outdated = false },
        .{ .born_s = 1_009, .request_time_s = 4_609, .now_s = 20, .is_outdated = true },
    }) |case| {
        var copy: Copy = undefined;
        copy.born_s, copy.request_time_s = .{ case.born_s, case.request_time_s };
        const now_ms = case.now_s * std.time.ms_per_s + 900;
        const now = Now{ .monotonic_ms = now_ms, .wall_ms = now_ms + 1_000_000 };
        try std.testing.expectEqual(case.is_outdated, site.isBeforeCutoff(copy, cutoff_ms, now));
    }
}
