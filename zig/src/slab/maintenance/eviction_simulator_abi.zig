//! C ABI of the cache simulator and the eviction settings; see include/neurocache.h.

const std = @import("std");
const anonymous_mappings = @import("../../anonymous_mappings.zig");
const eviction_settings = @import("../../eviction/settings.zig");
const simulator = @import("../../eviction/simulator.zig");
const Status = @import("../slab_abi.zig").Status;
const Slab = @import("../slab.zig").Slab;
const Simulator = simulator.Simulator;
const Settings = eviction_settings.Settings;

/// Maximum number of distinct objects. The tables consume memory only where they are used.
const objects_max = 1 << 28;

export fn nc_policy_defaults(kind: u32, out: *Settings) Status {
    if (std.enums.fromInt(eviction_settings.Kind, kind) == null) return .invalid;
    out.* = Settings.of(@fromBackingInt(kind));
    return .ok;
}

export fn nc_slab_set_policy(slab: *Slab, settings: *const Settings) Status {
    if (!settings.isValid() or settings.flags != 0) return .invalid;
    slab.lock();
    defer slab.unlock();
    slab.eviction.change(slab, settings.*) catch return .no_memory;
    return .ok;
}

export fn nc_slab_get_policy(slab: *Slab, out: *Settings) void {
    slab.lock();
    defer slab.unlock();
    out.* = slab.eviction.settings;
    out.object_weight_permille = slab.eviction.objectWeight();
}

export fn nc_slab_tick(slab: *Slab, wall_s: u32) void {
    slab.eviction.clock_s.store(wall_s, .monotonic);
}

export fn nc_simulator_create(
    settings: [*]const Settings,
    capacities: [*]const u64,
    cache_count: u32,
    object_count: u64,
    out: *?*Simulator,
) Status {
    out.* = null;
    if (cache_count == 0 or cache_count > simulator.cache_count_max) return .invalid;
    if (object_count == 0 or object_count > objects_max) return .invalid;
    for (settings[0..cache_count], capacities[0..cache_count]) |*setting, capacity| {
        if (!setting.isValid() or capacity == 0 or capacity >= 1 << 48) return .invalid;
    }
    var failpoint: anonymous_mappings.Failpoint = .{};
    const self = Simulator.create(&failpoint, object_count) catch return .no_memory;
    for (settings[0..cache_count], capacities[0..cache_count]) |setting, capacity| {
        self.addCache(&failpoint, setting, capacity, object_count) catch {
            self.destroy();
            return .no_memory;
        };
    }
    out.* = self;
    return .ok;
}

export fn nc_simulator_destroy(self: *Simulator) void {
    self.destroy();
}

export fn nc_simulator_change(self: *Simulator, cache: u32, settings: *const Settings) Status {
    if (cache >= self.cache_count or !settings.isValid()) return .invalid;
    self.caches[cache].change(&self.directory, settings.*);
    return .ok;
}

export fn nc_simulator_holds(self: *const Simulator, cache: u32, hash: u64, now: u32) u32 {
    return @intFromBool(cache < self.cache_count and self.holds(cache, hash, now));
}

/// Simulate `count` requests. After every `window` requests (0: only at the end), appends the
/// statistics of each simulated cache to `out`.
export fn nc_simulator_run(
    self: *Simulator,
    hashes: [*]const u64,
    sizes: [*]const u64,
    times: ?[*]const u64,
    ttls: ?[*]const u64,
    count: u64,
    window: u64,
    out: [*]simulator.Stats,
    out_count: u64,
) Status {
    const size_max = 1 << 40;
    const windows = if (window == 0) 1 else (count + window - 1) / window;
    if (out_count < windows * self.cache_count) return .invalid;
    var written: usize = 0;
    for (0..count) |at| {
        if (sizes[at] >= size_max) return .invalid;
        self.access(.{
            .hash = hashes[at],
            .bytes = sizes[at],
            .now = if (times) |given| @truncate(given[at]) else 0,
            .ttl = if (ttls) |given| @intCast(@min(given[at], std.math.maxInt(u32))) else 0,
        });
        if (at + 1 != count and (window == 0 or (at + 1) % window != 0)) continue;
        for (self.caches[0..self.cache_count]) |*cache| {
            out[written] = cache.stats;
            out[written].object_weight_permille = cache.policy.objectWeight();
            written += 1;
        }
    }
    return .ok;
}

comptime {
    // test/abi_check.c asserts the same sizes.
    std.debug.assert(@sizeOf(Settings) == 40);
    std.debug.assert(@sizeOf(simulator.Stats) == 96);
}
