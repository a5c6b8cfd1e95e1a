//! The request that a miss sends to its origins, and the attempts that it has made.

const origin_set = @import("../../upstream/origin_set.zig");

/// The request of a miss to its origins, over all attempts. `origin_request.send` sets it.
pub const OriginRequest = struct {
    /// Has no Host header, which depends on the origin.
    head: struct {
        method: []const u8 = "",
        line: []const u8 = "",
        headers: []const u8 = "",
        authenticates_connection: bool = false,
    } = .{},
    attempts: ?origin_set.Attempts = null,
    /// The origin of the latest attempt.
    member: *const origin_set.Member = undefined,
};
