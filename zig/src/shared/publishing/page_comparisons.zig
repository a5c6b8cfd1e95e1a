//! Remembers what comparing the renderings of pages has shown; see fetch/drivers/publishing.zig.
//!
//! All threads use the tables without locks. An entry that is lost costs one origin request.

const std = @import("std");
const Atomic = std.atomic.Value;
const Object = @import("../../arena/object_layout.zig").Object;
const RecentSet = @import("recent_set.zig").RecentSet;

/// 512 KiB for each table, of which only the used pages become resident.
const finding_count = 1 << 17;
const copy_count = 1 << 16;

const Copy = packed struct(u64) { tag: u32 = 0, page_hash: u32 = 0 };

/// The page that the origin has sent to a visitor with consent cookies.
pub const Rendering = struct {
    url_hash: u64,
    /// The result of `hashChoices` in rules/origin/consent.zig.
    choices: u64,
    /// The result of `hashPage` in rules/origin/page_content.zig.
    page_hash: u32,
    /// These change when the site changes, and after a time.
    site_epoch: u64,
    period: u64,
};

pub const PageComparisons = struct {
    findings: RecentSet(finding_count) = .{},
    copies: [copy_count]Atomic(Copy) = @splat(.init(.{})),

    /// Record that two renderings of one of a site's pages have had the form fields with this hash.
    pub fn addConstantFields(self: *PageComparisons, site_id: u32, fields_hash: u64) void {
        self.findings.add(combine(.{ site_id, fields_hash }));
    }

    pub fn areFieldsConstant(self: *const PageComparisons, site_id: u32, fields_hash: u64) bool {
        return self.findings.has(combine(.{ site_id, fields_hash }));
    }

    pub fn addRendering(self: *PageComparisons, rendering: Rendering) void {
        self.findings.add(keyOf(rendering));
    }

    pub fn hasRendering(self: *const PageComparisons, rendering: Rendering) bool {
        return self.findings.has(keyOf(rendering));
    }

    pub fn setPageHash(self: *PageComparisons, object: *const Object, page_hash: u32) void {
        const copy = Copy{ .tag = tagOf(object), .page_hash = page_hash };
        self.copies[object.hash % copy_count].store(copy, .monotonic);
    }

    /// Return the `page_hash` of a complete cached page, or null if it is not known.
    pub fn findPageHash(self: *const PageComparisons, object: *const Object) ?u32 {
        const copy = self.copies[object.hash % copy_count].load(.monotonic);
        return if (copy.tag == tagOf(object)) copy.page_hash else null;
    }

    fn tagOf(object: *const Object) u32 {
        return @truncate(combine(.{ object.hash, object.bodyLength(), object.body_crc32c }) | 1);
    }

    fn keyOf(seen: Rendering) u64 {
        const time = combine(.{ seen.site_epoch, seen.period });
        return combine(.{ seen.url_hash, seen.choices, seen.page_hash, time });
    }

    fn combine(numbers: anytype) u64 {
        const words: [numbers.len]u64 = numbers;
        return std.hash.Wyhash.hash(0, std.mem.asBytes(&words));
    }
};
