//! Decides which cached responses of a site are outdated, which pages may be served after their
//! TTL, and how long a file is served after the origin has removed it. This is rule 5 of
//! neuro/features/freshness.
//!
//! Each site has a cutoff: the time at which it may last have changed. A response that was fetched
//! before the cutoff is outdated, whatever its TTL, and must be revalidated before it is served.
//! The checks cannot request every URL, so this is what makes a replaced logo or a translation
//! appear. Only the one variant of a page that the checks do request has a cutoff of its own.
//!
//! A site's watcher publishes the cutoffs and a list of its pages to each node of its region. A
//! request therefore waits for neither Python nor another node, as with Varnish's grace. If the
//! watcher stops, its permission to serve expired pages ends, but the cutoffs remain.
//!
//! Every site, also one without background checks, can have one more cutoff, which applies to all
//! of its responses on this node (neuro/edge/site_cutoffs.py).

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

/// How long a removed file is still served after the pages that may refer to it have become
/// outdated. In this time, all nodes learn of that, and browsers finish loading those pages.
const removal_grace_ms = 30_000;
/// The interval at which a removed file is reported until the pages are outdated, in case a report
/// was lost.
const removal_report_gap_ms = 60_000;
/// The removed files that a node remembers. One that loses its slot is served for another period.
/// Without a watcher, no cutoff ends the use of a removed file. This outlasts the recipes' TTLs.
const removal_ms_max = 11 * std.time.ms_per_min;
const removal_count = 4096;
/// Files that displaced each other would outdate the pages again and again.
const removal_ways = 16;
/// How much too early a cutoff can appear, because it has been converted between clocks.
const clock_error_ms = 100;
const summary_count = 1024;
const current_count = 8192;

/// How to respond with an expired copy.
pub const Decision = enum {
    /// Serve it at once, and revalidate it in the background.
    serve,
    wait,
    /// Leave the decision to the staleness budget.
    budget,
};

/// Whether cached pages may still refer to a file that the origin has removed.
pub const FileUse = enum {
    unused,
    used,
    /// Like `used`, and the site's watcher must be notified, so that it outdates those pages.
    newly_used,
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
    /// Only the cutoff for all responses does. The file gets a new URL when it changes (RFC 8246),
    /// or is cached in slices and may be too large to fetch again.
    lasting,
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

    /// Whether it was fetched before a cutoff on this node's monotonic clock.
    ///
    /// Objects have only whole seconds, so the second of the cutoff counts as before it. The
    /// present second does not, or else no fetch could produce a current copy until it had ended.
    fn isBefore(self: Copy, cutoff_ms: i64, now: Now) bool {
        const fetched_s = self.fetchedS(now);
        return fetched_s < now.wall_ms / std.time.ms_per_s and
            now.toMonotonicMs(fetched_s) < cutoff_ms;
    }

    /// Mirrors `is_document` in neuro/features/freshness/stored_copies.py.
    fn classify(self: Copy) Class {
        const line = Lines.find(self.header_lines, "content-type");
        const media_type = if (line) |found| found.value else "";
        if (std.ascii.startsWithIgnoreCase(media_type, "text/html")) return .document;
        const is_sliced = self.flags & object_layout.flag_no_direct_hit != 0;
        if (is_sliced or self.isImmutable()) return .lasting;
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

/// A copy that is expired.
pub const Request = struct {
    copy: Copy,
    age_s: u64,
    /// Whether a rule has supplied the TTL. The checks extend no other.
    has_supplied_ttl: bool,
};

/// The copy of a file that the origin has removed.
pub const RemovedFile = struct {
    copy: Copy,
    /// A hash of its key and the time of its last successful fetch.
    identity: u64,
    is_media: bool,
    /// Whether the origin has refused or redirected the request, which need not be a removal.
    is_denied: bool,
    /// The TTL that the origin has stated, if it has ended.
    ended_ttl_s: ?u64,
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
        reserved: u2,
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
    is_change_applied: bool,
};

/// A new list for a site, as Python sends it.
pub const Update = struct {
    /// The present time on the clock of `list`.
    sent_ms: u56,
    list: List,
    /// Older copies of all pages are outdated, so they no longer need any removed file.
    site_wide_cutoff_ms: u56,
    /// An array of `Page`, in any order.
    pages: []const u8,
};

/// What a node remembers about a removed file. Times are on its own monotonic clock.
const Removal = struct {
    identity: u64 = 0,
    seen_ms: i64 = 0,
    report_due_ms: i64 = 0,
    /// Null until the pages from before `seen_ms` are outdated.
    used_until_ms: ?i64 = null,
};

const Site = struct {
    list: List,
    site_wide_cutoff_ms: i64,
    /// Sorted by `key_hash`.
    pages: []const Page,
    /// The watcher's clock minus this node's.
    offset_ms: i64,
    /// The longest time for which one of the site's pages was allowed to be served.
    page_lifetime_s: u64 = 0,

    fn findPage(self: *const Site, key_hash: u64) ?Page {
        const index = std.sort.binarySearch(Page, self.pages, key_hash, Page.compare);
        return self.pages[index orelse return null];
    }

    /// Whether a copy was fetched before a cutoff on the watcher's clock, where 0 means none.
    fn isBeforeCutoff(self: *const Site, copy: Copy, cutoff_ms: i64, now: Now) bool {
        return cutoff_ms != 0 and copy.isBefore(cutoff_ms -| self.offset_ms, now);
    }

    fn isOutdated(self: *const Site, copy: Copy, class: Class, key_hash: u64, now: Now) bool {
        const cutoff_ms = switch (class) {
            .document => self.findDocumentCutoffMs(copy, key_hash),
            .file => self.list.files_cutoff_ms,
            .lasting => return false,
        };
        return self.isBeforeCutoff(copy, cutoff_ms, now);
    }

    fn findDocumentCutoffMs(self: *const Site, copy: Copy, key_hash: u64) i64 {
        const page = self.findPage(key_hash) orelse return self.list.pages_cutoff_ms;
        if (page.checksVariant(copy.key)) return page.cutoff_ms;
        return @max(self.list.pages_cutoff_ms, page.cutoff_ms);
    }

    /// Whether the last probe is recent.
    fn isWatched(self: *const Site, now: Now) bool {
        return @as(i64, @intCast(now.monotonic_ms)) + self.offset_ms <= self.list.checked_until_ms;
    }

    fn decideOnPage(self: *const Site, request: Request, page: Page, now: Now) Decision {
        const flags = page.flags;
        if (if (flags.is_ttl_known) flags.is_ttl_final else self.list.is_ttl_mostly_final) {
            return .wait;
        }
        const is_kept_current =
            flags.is_stable and self.isWatched(now) and request.age_s <= self.list.age_s_max;
        return if (request.has_supplied_ttl and is_kept_current) .serve else .budget;
    }

    /// Whether it is worth keeping a removed file for the site's cached pages.
    fn mayNeed(self: *const Site, file: RemovedFile, now: Now) bool {
        // The origin's TTL is exceeded only for pages that outlive the file.
        if (file.ended_ttl_s != null and self.page_lifetime_s <= file.ended_ttl_s.?) return false;
        // The whole site may have become private.
        if (file.is_denied and self.isBeforeCutoff(file.copy, self.site_wide_cutoff_ms, now)) {
            return false;
        }
        // An editor has probably deleted the image, in a change that all pages already show.
        return !(file.is_media and self.list.is_change_applied and
            self.isBeforeCutoff(file.copy, self.list.files_cutoff_ms, now));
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
    /// Each site's cutoff for all responses, on this node's monotonic clock.
    site_cutoffs_ms: std.AutoArrayHashMapUnmanaged(u32, i64) = .empty,
    /// A hit needs no lock if its object is newer than all cutoffs in its site's summary.
    summaries: [summary_count]Summary = @splat(.{}),
    /// Nor does it if the object was found current under the present list, as most checked pages
    /// are. Each slot has a hash of the object and of the summary's version.
    current: [current_count]std.atomic.Value(u64) = @splat(.init(0)),
    removals: [removal_count]Removal = @splat(.{}),
    /// The expired responses that were served, and the sum of their fetch times.
    served_count: std.atomic.Value(u64) = .init(0),
    saved_us: std.atomic.Value(u64) = .init(0),

    pub fn deinit(self: *CheckedPages) void {
        for (self.sites.values()) |site| allocator.free(site.pages);
        self.sites.deinit(allocator);
        self.site_cutoffs_ms.deinit(allocator);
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
            site.page_lifetime_s = entry.value_ptr.page_lifetime_s;
            allocator.free(entry.value_ptr.pages);
        }
        entry.value_ptr.* = site;
        self.summarize(site_id, latest_ms -| site.offset_ms);
    }

    /// Replace or remove a site's cutoff for all responses. It is negative if it precedes the boot.
    pub fn setSiteCutoff(self: *CheckedPages, site_id: u32, cutoff_ms: ?i64) !void {
        self.mutex.lock();
        defer self.mutex.unlock();
        if (cutoff_ms) |time_ms| {
            try self.site_cutoffs_ms.put(allocator, site_id, time_ms);
            self.summarize(site_id, time_ms);
        } else {
            _ = self.site_cutoffs_ms.swapRemove(site_id);
        }
    }

    fn summarize(self: *CheckedPages, site_id: u32, latest_cutoff_ms: i64) void {
        const summary = &self.summaries[site_id % summary_count];
        _ = summary.cutoff_ms.fetchMax(latest_cutoff_ms, .monotonic);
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
        const key_hash = if (class == .document) hashKey(purge.primaryOf(copy.key)) else 0;
        self.mutex.lock();
        defer self.mutex.unlock();
        if (self.site_cutoffs_ms.get(copy.site_id)) |cutoff_ms| {
            if (copy.isBefore(cutoff_ms, now)) return true;
        }
        const site = self.sites.getPtr(copy.site_id) orelse return false;
        return site.isOutdated(copy, class, key_hash, now);
    }

    /// Decide whether a client gets an expired copy.
    pub fn decide(self: *CheckedPages, request: Request, now: Now) Decision {
        const copy = request.copy;
        if (self.isCopyOutdated(copy, now)) return .wait;
        if (copy.classify() != .document) return .budget;
        const key_hash = hashKey(purge.primaryOf(copy.key));
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(copy.site_id) orelse return .budget;
        return site.decideOnPage(request, site.findPage(key_hash) orelse return .budget, now);
    }

    /// Whether the checks of a site request a URL.
    pub fn has(self: *CheckedPages, site_id: u32, primary_key: []const u8) bool {
        const key_hash = hashKey(primary_key);
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return false;
        return site.findPage(key_hash) != null;
    }

    /// Record that a page has been stored, which may be served for `lifetime_s`.
    pub fn recordPage(self: *CheckedPages, site_id: u32, lifetime_s: u64) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(site_id) orelse return;
        site.page_lifetime_s = @max(site.page_lifetime_s, lifetime_s);
    }

    /// Record that the origin no longer has a cached file, and return whether pages still need it.
    ///
    /// The node does not know which pages refer to a file. All pages from before the removal may,
    /// so the file is used until a cutoff has outdated them all.
    pub fn recordRemoval(self: *CheckedPages, file: RemovedFile, now: Now) FileUse {
        self.mutex.lock();
        defer self.mutex.unlock();
        const site = self.sites.getPtr(file.copy.site_id) orelse return .unused;
        const now_ms: i64 = @intCast(now.monotonic_ms);
        if (!site.mayNeed(file, now)) return .unused;
        const removal = self.findRemoval(file.identity);
        if (removal.identity != file.identity) {
            removal.* = .{ .identity = file.identity, .seen_ms = now_ms, .report_due_ms = now_ms };
        }
        const cutoff_ms = site.site_wide_cutoff_ms - site.offset_ms;
        if (removal.used_until_ms == null and cutoff_ms + clock_error_ms >= removal.seen_ms) {
            removal.used_until_ms = cutoff_ms + removal_grace_ms;
        }
        if (removal.used_until_ms) |until_ms| return if (now_ms < until_ms) .used else .unused;
        if (now_ms >= removal.seen_ms + removal_ms_max) return .unused;
        if (now_ms < removal.report_due_ms) return .used;
        removal.report_due_ms = now_ms + removal_report_gap_ms;
        return .newly_used;
    }

    /// Return the entry of a file, or else the oldest one that it may replace.
    fn findRemoval(self: *CheckedPages, identity: u64) *Removal {
        const ways = self.removals[identity % (removal_count - removal_ways) ..][0..removal_ways];
        var oldest = &ways[0];
        for (ways) |*removal| {
            if (removal.identity == identity) return removal;
            if (removal.seen_ms < oldest.seen_ms) oldest = removal;
        }
        return oldest;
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
        .site_wide_cutoff_ms = update.site_wide_cutoff_ms,
        .pages = pages,
        .offset_ms = offset_ms,
    };
}

test "a removed file is used until shortly after the next cutoff for all pages" {
    var checked = CheckedPages{};
    defer checked.deinit();
    var update = std.mem.zeroes(Update);
    update.list.checked_until_ms = 1_000_000;
    try checked.set(7, update, 0);
    checked.recordPage(7, 600);
    var file = std.mem.zeroInit(RemovedFile, .{ .identity = 1 });
    file.copy.site_id = 7;
    const Step = struct { now_ms: u64, cutoff_ms: u56, use: FileUse };
    for ([_]Step{
        .{ .now_ms = 5_000, .cutoff_ms = 1_000, .use = .newly_used },
        .{ .now_ms = 64_999, .cutoff_ms = 1_000, .use = .used },
        .{ .now_ms = 65_000, .cutoff_ms = 1_000, .use = .newly_used },
        .{ .now_ms = 70_000, .cutoff_ms = 66_000, .use = .used },
        .{ .now_ms = 95_999, .cutoff_ms = 90_000, .use = .used },
        .{ .now_ms = 96_000, .cutoff_ms = 90_000, .use = .unused },
    }) |step| {
        update.site_wide_cutoff_ms = step.cutoff_ms;
        try checked.set(7, update, 0);
        const now = Now{ .monotonic_ms = step.now_ms, .wall_ms = step.now_ms };
        try std.testing.expectEqual(step.use, checked.recordRemoval(file, now));
    }
}

test "without a watcher, removed files are used for a limited time" {
    var checked = CheckedPages{};
    defer checked.deinit();
    try checked.set(7, std.mem.zeroes(Update), 0);
    const times_ms = [_]u64{ 5_000, 6_000, 5_000 + removal_ms_max };
    for (times_ms, [_]FileUse{ .newly_used, .used, .unused }) |ms, use| {
        // Both have the same first slot.
        for ([_]u64{ 1, 1 + removal_count - removal_ways }) |identity| {
            var file = std.mem.zeroInit(RemovedFile, .{ .identity = identity });
            file.copy.site_id = 7;
            const now = Now{ .monotonic_ms = ms, .wall_ms = ms };
            try std.testing.expectEqual(use, checked.recordRemoval(file, now));
        }
    }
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
        .site_wide_cutoff_ms = 0,
        .pages = &.{},
        .offset_ms = 0,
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
