//! Eviction policy identifiers and settings, and their validation.

const std = @import("std");

/// Mirrors NC_POLICY_*. Ids 1 and 5 belonged to removed policies and are not reused.
pub const Kind = enum(u32) { adaptive = 0, s3_fifo = 2, gdsf = 3, lru = 4 };

/// Apply each hit immediately instead of at eviction time (simulator only).
pub const flag_eager: u32 = 1 << 0;
/// Use libCacheSim's definition of S3-FIFO, which rejects objects too large for the small queue.
pub const flag_rigid: u32 = 1 << 1;

/// Mirrors `nc_policy`. Shares are in permille of the capacity unless stated otherwise.
pub const Settings = extern struct {
    kind: u32 = 0,
    flags: u32 = 0,
    /// S3-FIFO: sizes of the small and ghost queues, and hits needed for promotion.
    small_permille: u32 = 100,
    ghost_permille: u32 = 900,
    promote_hits: u32 = 2,
    /// GDSF and adaptive; see gdsf.zig. For adaptive, the object weight is the initial value.
    object_weight_permille: u32 = 1000,
    newcomer_permille: u32 = 1000,
    history_permille: u32 = 0,
    /// Objects larger than this share are not admitted.
    admit_permille: u32 = 1000,
    /// Adaptive: 1000 optimizes object hits, 0 byte hits, and 500 both equally.
    goal_permille: u32 = 500,

    pub fn of(kind: Kind) Settings {
        return switch (kind) {
            .adaptive => .{ .kind = 0, .newcomer_permille = 500, .history_permille = 5000 },
            else => .{ .kind = @backingInt(kind) },
        };
    }

    pub fn isValid(self: *const Settings) bool {
        const shares = [_]u32{
            self.small_permille,    self.object_weight_permille,
            self.newcomer_permille, self.admit_permille,
            self.goal_permille,
        };
        for (shares) |share| {
            if (share > 1000) return false;
        }
        if (std.enums.fromInt(Kind, self.kind) == null or self.flags > (flag_eager | flag_rigid)) {
            return false;
        }
        if (self.ghost_permille > 100_000 or self.history_permille > 100_000) return false;
        return self.promote_hits >= 1 and self.promote_hits <= 255;
    }
};
