//! C ABI of purges: nc_purge_* and nc_slab_generation in include/neurocache.h.
//!
//! It validates rule offsets and parent chains before passing them to purge.zig.

const std = @import("std");
const sys = @import("../../sys.zig");
const slab_abi = @import("../slab_abi.zig");
const purge = @import("purge.zig");
const purge_by_key = @import("purge_by_key.zig");
const Slab = @import("../slab.zig").Slab;

comptime {
    // test/abi_check.c asserts the same sizes.
    std.debug.assert(@sizeOf(purge.Rule) == 20);
    std.debug.assert(@sizeOf(PurgeRules) == 40);
    std.debug.assert(@sizeOf(PurgeReport) == 40);
}

pub const PurgeRules = extern struct {
    text: ?[*]const u8,
    rules: ?[*]const purge.Rule,
    text_length: u64,
    key_count: u32,
    prefix_count: u32,
    tag_count: u32,
    wall_s: u32,
};

pub const PurgeReport = extern struct {
    objects: u64,
    bytes: u64,
    seen: u64,
    sample: ?[*]u8,
    sample_length: u64,
};

fn rulesOf(given: *const PurgeRules) ?purge.Rules {
    const counts = [_]usize{ given.key_count, given.prefix_count, given.tag_count };
    const count = counts[0] + counts[1] + counts[2];
    const all: []const purge.Rule = if (count == 0)
        &.{}
    else
        (given.rules orelse return null)[0..count];
    for (all, 0..) |rule, number| {
        if (@as(u64, rule.offset) + rule.length > given.text_length or rule.length == 0) {
            return null;
        }
        // A parent must be an earlier prefix rule, so that every chain ends.
        if (rule.parent != 0 and (number < counts[0] or rule.parent > number - counts[0])) {
            return null;
        }
    }
    return .{
        .text = slab_abi.slice(given.text, given.text_length),
        .keys = all[0..counts[0]],
        .prefixes = all[counts[0]..][0..counts[1]],
        .tags = all[counts[0] + counts[1] ..],
        .wall_s = given.wall_s,
    };
}

export fn nc_slab_generation(slab: *Slab) u32 {
    return slab.generation.load(.monotonic);
}

export fn nc_purge_set_deadline(slab: *Slab, deadline_us: u64, interval_us: u64) void {
    const boot_us = sys.bootMicroseconds();
    slab.revalidation.setDeadline(deadline_us, interval_us, boot_us);
    slab.enforcePurgeDeadline(boot_us);
}

export fn nc_purge_is_revalidating(slab: *Slab) u32 {
    // An idle engine begins the round only when it wakes up.
    const rounds = &slab.revalidation;
    return @intFromBool(rounds.hasDeadlinePassed(sys.bootMicroseconds()) or rounds.isActive());
}

export fn nc_purge_enforce(slab: *Slab, given: *const PurgeRules) slab_abi.Status {
    const rules = rulesOf(given) orelse return .invalid;
    purge.enforce(slab, &rules) catch |reason| return slab_abi.statusOf(reason);
    return .ok;
}

export fn nc_purge_sweep(
    slab: *Slab,
    given: *const PurgeRules,
    is_dry_run: i32,
    is_by_key: i32,
    out: *PurgeReport,
) slab_abi.Status {
    const rules = rulesOf(given) orelse return .invalid;
    const target: []u8 = if (out.sample) |sample| sample[0..out.sample_length] else &.{};
    var report: purge.Report = .{ .sample = target };
    const apply = if (is_by_key != 0) &purge_by_key.apply else &purge.sweep;
    apply(slab, &rules, is_dry_run != 0, &report);
    out.objects = report.objects;
    out.bytes = report.bytes;
    out.seen = report.seen;
    out.sample_length = report.sampled;
    return .ok;
}
