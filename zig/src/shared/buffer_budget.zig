//! The state of the buffer budget that all engine threads share. engine/buffer_budget_enforcement.zig measures and enforces it.

const std = @import("std");
const Atomic = std.atomic.Value;

pub const BufferBudget = struct {
    /// Whether so much of the budget is in use that windows and read-ahead are reduced. It rarely changes.
    under_pressure: Atomic(bool) align(64) = .init(false),
    /// Memory of Python's streaming compressors, as Python last reported it.
    encoder_bytes: Atomic(u64) = .init(0),

    pub fn isUnderPressure(self: *const BufferBudget) bool {
        return self.under_pressure.load(.monotonic);
    }
};
