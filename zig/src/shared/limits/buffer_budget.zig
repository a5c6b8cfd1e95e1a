//! The state of the buffer budget that all engine threads share.
//! engine/buffer_budget_enforcement.zig measures and enforces it.

const std = @import("std");
const Atomic = std.atomic.Value;

/// Full-size encoders may use this fraction of the budget.
const encoder_divisor = 4;

pub const BufferBudget = struct {
    bytes_max: u64,
    /// Whether so much of the budget is in use that windows and read-ahead are reduced. It rarely
    /// changes.
    under_pressure: Atomic(bool) align(64) = .init(false),

    /// Estimated memory of the live encoders (compression/encoder.zig). It is counted per process,
    /// because Python's encoders may outlive an engine.
    pub var encoder_bytes: Atomic(u64) = .init(0);

    pub fn isUnderPressure(self: *const BufferBudget) bool {
        return self.under_pressure.load(.monotonic);
    }

    /// Whether a full-size encoder that needs `bytes` may be created.
    pub fn hasRoomForEncoder(self: *const BufferBudget, bytes: u64) bool {
        return encoder_bytes.load(.monotonic) + bytes <= self.bytes_max / encoder_divisor;
    }
};
