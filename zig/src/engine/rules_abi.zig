//! C ABI of a site's compiled rules: `nc_site_*`, documented in neurocache.h.
//!
//! interface/site_functions.zig evaluates them for Python.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const encoding = @import("../encoding.zig");
const IgnoredCookies = @import("../rules/ignored_cookies.zig").IgnoredCookies;
const Site = @import("../rules/site_table.zig").Site;

pub const Handle = struct { arena: std.heap.ArenaAllocator, site: Site };

/// The argument of `nc_site_create`.
pub const Description = struct { site: Site, cookies: IgnoredCookies };

export fn nc_site_create(bytes: [*]const u8, length: u64, out: *?*Handle) abi_types.Status {
    out.* = create(bytes[0..@intCast(length)]) catch |err| return switch (err) {
        error.Invalid => abi_types.invalid,
        error.OutOfMemory => abi_types.no_memory,
    };
    return abi_types.ok;
}

fn create(bytes: []const u8) encoding.Error!*Handle {
    const handle = try sys.allocator.create(Handle);
    handle.arena = .init(sys.allocator);
    errdefer nc_site_destroy(handle);
    const memory = handle.arena.allocator();
    const description = try encoding.decode(Description, try memory.dupe(u8, bytes), memory);
    handle.site = description.site;
    handle.site.cookies = description.cookies;
    return handle;
}

export fn nc_site_destroy(handle: *Handle) void {
    handle.arena.deinit();
    sys.allocator.destroy(handle);
}
