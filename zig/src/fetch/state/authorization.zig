//! The progress of a request through forward authentication, in which an external server decides
//! whether to allow it, as with nginx's `auth_request`. See fetch/drivers/forward_auth.zig.

const ForwardAuth = @import("../../rules/action.zig").ForwardAuth;

pub const Authorization = struct {
    /// The forward authentication rule for whose server's response the request is waiting, or null.
    pending: ?*const ForwardAuth = null,
    /// How many requests to authentication servers have been allowed so far. One is needed for each
    /// matching rule and each form of the URL: as the client sent it and, if that differs,
    /// normalized.
    allowed_count: u16 = 0,
    /// Header lines from the authentication servers' responses. `identity` names the user, and is
    /// added to the origin request. `cookies` has the Set-Cookie lines, which are sent to the
    /// client.
    identity: []const u8 = "",
    cookies: []const u8 = "",
};
