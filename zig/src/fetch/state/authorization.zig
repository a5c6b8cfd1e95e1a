//! The progress of forward authentication; see fetch/drivers/forward_auth.zig.

const ForwardAuth = @import("../../rules/action.zig").ForwardAuth;

pub const Authorization = struct {
    /// The rule whose server has not responded yet.
    pending: ?*const ForwardAuth = null,
    /// How many checks have passed: one for each rule and each target of `listTargets`.
    allowed_count: u16 = 0,
    /// Header lines from the servers, for the origin and for the client.
    identity: []const u8 = "",
    cookies: []const u8 = "",
};
