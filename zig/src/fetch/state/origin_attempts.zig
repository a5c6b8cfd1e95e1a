//! The request that a miss sends to its origins, and the attempts that it has made.

const origin_set = @import("../../upstream/origin_set.zig");

/// The request that a miss sends to an origin, and the state of its failover from one origin to the
/// next. `origin_request.send` sets it.
pub const OriginRequest = struct {
    /// The serialized request line and headers, which all attempts share. Host is not among them,
    /// because it depends on the origin that is tried.
    head: struct {
        method: []const u8 = "",
        line: []const u8 = "",
        headers: []const u8 = "",
        authenticates_connection: bool = false,
    } = .{},
    attempts: ?origin_set.Attempts = null,
    /// How the site's shields are used. Each old copy from a shield moves this on by one step.
    shield_use: enum { lookup, refresh, last_resort } = .lookup,
    /// The origin server to which the request was last sent, among those that the site has.
    member: *const origin_set.Member = undefined,
};
