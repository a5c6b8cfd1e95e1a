//! Root of the native library: lists the modules that export the C ABI and sets the panic handler.

const std = @import("std");
const builtin = @import("builtin");
const crash_report = @import("crash_report.zig");

pub const panic = crash_report.panic;
/// The signal stack is thread-local data, which glibc zeroes for every thread. A crash report needs
/// two signal frames of up to 12 KiB and the unwinder.
pub const std_options: std.Options = .{ .signal_stack_size = 64 << 10 };

/// The interface for Python as data, exposed for zig/describe.zig.
pub const description = @import("interface/description.zig");

/// Slab internals, exposed for zig/test.
pub const slab = struct {
    pub const object_registration = @import("slab/object_registration.zig");
    pub const crc32c = @import("crc32c.zig");
    pub const epoch = @import("slab/epoch.zig");
    pub const fill = @import("slab/fill.zig");
    pub const index = @import("slab/index.zig");
    pub const anonymous_mappings = @import("anonymous_mappings.zig");
    pub const arena = @import("arena/arena.zig");
    pub const object_layout = @import("arena/object_layout.zig");
    pub const slot_allocator = @import("arena/slot_allocator.zig");
    pub const purge = @import("slab/purge/purge.zig");
    pub const purge_by_key = @import("slab/purge/purge_by_key.zig");
    pub const relocation = @import("slab/maintenance/relocation.zig");
    pub const size_class = @import("size_class.zig");
    pub const reclaim = @import("slab/maintenance/reclaim.zig");
    pub const stats = @import("slab/stats.zig");
    pub const Options = @import("slab/slab.zig").Options;
    pub const Slab = @import("slab/slab.zig").Slab;
    pub const Lookup = @import("slab/batched_lookup.zig").Lookup;
};

/// The HTTP caching rules, exposed for zig/test.
pub const caching = struct {
    pub const digest = @import("http/caching/digest.zig");
    pub const evaluation = @import("http/caching/evaluation.zig");
    pub const forwarding = @import("http/proxying/forwarding.zig");
    pub const location_rewrite = @import("http/proxying/location_rewrite.zig");
    pub const headers = @import("http/headers.zig");
    pub const invalidation = @import("http/caching/invalidation.zig");
    pub const range = @import("http/caching/range.zig");
    pub const reuse = @import("http/caching/reuse.zig");
    pub const types = @import("http/caching/types.zig");
    pub const validation = @import("http/caching/validation.zig");
    pub const vary = @import("http/caching/vary.zig");
    pub const Scratch = @import("http/scratch.zig").Scratch;
    pub const SiteOptions = @import("site_options.zig").SiteOptions;
};

/// The HTTP/1 request parser, exposed for zig/test.
pub const http1 = struct {
    pub const body_decoder = @import("http/body_decoder.zig");
    pub const hit_status = @import("http/hit_status.zig");
    pub const dot_segments = @import("http/dot_segments.zig");
    pub const request_parser = @import("http/request_parser.zig");
    pub const request_semantics = @import("http/request_semantics.zig");
};

/// The engine's queue and site types, exposed for zig/test.
pub const engine = struct {
    pub const queue = @import("shared/queue.zig");
    pub const Site = @import("rules/site_table.zig").Site;
};

comptime {
    // Race tests and the slab benchmark skip the exports, which take a minute to compile.
    const is_bench = builtin.output_mode == .Exe and !builtin.is_test;
    if (!builtin.sanitize_thread and !is_bench) {
        @export(&crash_report.enable, .{ .name = "nc_crash_reports_enable" });
        _ = @import("slab/slab_abi.zig");
        _ = @import("slab/purge/purge_abi.zig");
        _ = @import("slab/change_feed_abi.zig");
        _ = @import("slab/slice_layout.zig");
        _ = @import("slab/maintenance/eviction_abi.zig");
        _ = @import("eviction/simulator_abi.zig");
        _ = @import("engine/abi.zig");
        _ = @import("engine/rules_abi.zig");
        _ = @import("engine/geo_database_abi.zig");
        _ = @import("interface/call.zig");
    }
}
