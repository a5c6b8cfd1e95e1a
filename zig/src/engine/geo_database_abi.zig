//! C ABI of a GeoIP database: `nc_geo_database_*`, documented in neurocache.h.

const abi_types = @import("../shared/abi_types.zig");
const geo_database = @import("../net/geo_database.zig");
const Address = @import("../net/remote_address.zig").Address;
const Database = geo_database.Database;

export fn nc_geo_database_create(
    file: [*]const u8,
    length: u64,
    out: *?*Database,
) abi_types.Status {
    out.* = Database.create(.country, file[0..@intCast(length)]) catch |err| return switch (err) {
        error.Invalid => abi_types.invalid,
        error.OutOfMemory => abi_types.no_memory,
    };
    return abi_types.ok;
}

export fn nc_geo_database_destroy(database: *Database) void {
    database.destroy();
}

export fn nc_geo_database_find(
    database: *const Database,
    bytes: [*]const u8,
    length: u64,
    out: *geo_database.Network,
) abi_types.Status {
    if (length != 4 and length != 16) return abi_types.invalid;
    var address = Address{ .family = if (length == 4) 4 else 6 };
    @memcpy(address.bytes[0..@intCast(length)], bytes);
    out.* = database.findNetwork(&address);
    return abi_types.ok;
}
