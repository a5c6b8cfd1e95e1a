//! Records the cache groups (RFC 9875) to which stored responses belong.

const CacheUse = @import("../state/cache_use.zig").CacheUse;
const Input = @import("../state/input.zig").Input;
const Reference = @import("../../http/uri_reference.zig").Reference;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// Add the request's URL to the cache groups that its response names (RFC 9875), so that
/// invalidating one of them removes the response. Call before the response is stored.
pub fn join(
    input: *const Input,
    cache: *const CacheUse,
    scratch: *Scratch,
    names: []const []const u8,
) Scratch.Error!void {
    const loop = input.loop();
    const key = input.primaryKey();
    for (names) |name| {
        const group = try qualify(input, scratch, name);
        try loop.shared.cache_groups.add(
            loop.slab.hashKey(group).lo,
            loop.slab.hashKey(key).lo,
            key,
        );
        // An invalidation during the fetch could not know that the URL is a member.
        if (loop.shared.purge_history.contains(loop.slab, .group, group, cache.purge_sequence)) {
            loop.shared.recordPurge(loop.slab, .{ .keys = &.{key} });
        }
    }
}

/// Return the name of a cache group, prefixed with the scheme and host of the request. Equal names
/// on different hosts are different groups (RFC 9875 section 2.1).
pub fn qualify(
    input: *const Input,
    scratch: *Scratch,
    name: []const u8,
) Scratch.Error![]const u8 {
    const uri = Reference.parse(input.primaryKey());
    return scratch.concat(&.{ uri.scheme orelse "", "://", uri.authority orelse "", " ", name });
}
