//! What an operator, or the simulator's caller, may choose about eviction.
//!
//! Owns: the kinds of policies and their settings, and which values are valid. Never: state of a policy.

/// NC_POLICY_*.
pub const Kind = enum(u32) { adaptive = 0, sieve = 1, s3_fifo = 2, gdsf = 3, lru = 4, w_tinylfu = 5 };
pub const kind_count = 6;

/// The policy sees each hit in order (simulator only).
pub const flag_eager: u32 = 1 << 0;
/// The definitions of libCacheSim: S3-FIFO and W-TinyLFU refuse what does not fit their first queue.
pub const flag_rigid: u32 = 1 << 1;

/// nc_policy. Shares are permille of the capacity unless said otherwise.
pub const Settings = extern struct {
    kind: u32 = 0,
    flags: u32 = 0,
    /// S3-FIFO: small queue and ghost queue; hits that earn a place in the main queue.
    small_permille: u32 = 100,
    ghost_permille: u32 = 900,
    promote_hits: u32 = 2,
    /// W-TinyLFU: window, and the protected part of what the window leaves.
    window_permille: u32 = 10,
    protected_permille: u32 = 800,
    /// GDSF and adaptive, see eviction/gdsf.zig. Of adaptive, the object weight is where it starts.
    object_weight_permille: u32 = 1000,
    newcomer_permille: u32 = 1000,
    history_permille: u32 = 0,
    /// No object above this share is admitted.
    admit_permille: u32 = 1000,
    /// Adaptive: 500 minds object hits and byte hits alike, 1000 object hits only, 0 byte hits only.
    goal_permille: u32 = 500,

    pub fn of(kind: Kind) Settings {
        return switch (kind) {
            .adaptive => .{ .kind = 0, .newcomer_permille = 500, .history_permille = 5000 },
            else => .{ .kind = @backingInt(kind) },
        };
    }

    pub fn isValid(self: *const Settings) bool {
        const shares = [_]u32{
            self.small_permille,    self.window_permille, self.protected_permille, self.object_weight_permille,
            self.newcomer_permille, self.admit_permille,  self.goal_permille,
        };
        for (shares) |share| if (share > 1000) return false;
        if (self.kind >= kind_count or self.flags > (flag_eager | flag_rigid)) return false;
        if (self.ghost_permille > 100_000 or self.history_permille > 100_000) return false;
        return self.promote_hits >= 1 and self.promote_hits <= 255;
    }
};
