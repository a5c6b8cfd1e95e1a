//! The state of the buffer budget that all engine threads share.
//! engine/buffer_budget_enforcement.zig enforces it.

const std = @import("std");
const MemoryAccount = @import("../../memory_account.zig").MemoryAccount;
const Atomic = std.atomic.Value;

/// Large receive windows, full-size encoders, queued images and messages for Python may each use
/// this fraction of the budget. Closing a connection does not free the last two.
const share_divisor = 4;
/// A longer queue of images would only time out.
const image_bytes_max = 128 << 20;

pub const BufferBudget = struct {
    bytes_max: u64,
    /// Whether so much of the budget is in use that windows and read-ahead are reduced. It rarely
    /// changes.
    under_pressure: Atomic(bool) align(64) = .init(false),

    /// Events and commands on their way to or from Python.
    messages: MemoryAccount align(64) = .{ .is_shared = true },
    /// Bytes of the images of which Python has or will get a copy; see fetch/storing/image.zig.
    image_bytes: Atomic(u64) = .init(0),
    /// The size to which the live encoders are expected to grow (compression/encoder.zig).
    encoder_bytes: Atomic(u64) = .init(0),
    /// The growth of all receive windows (downstream/receive_window.zig).
    window_bytes: Atomic(u64) = .init(0),

    pub fn isUnderPressure(self: *const BufferBudget) bool {
        return self.under_pressure.load(.monotonic);
    }

    /// Whether a full-size encoder that needs `bytes` may be created.
    pub fn hasSpaceForEncoder(self: *const BufferBudget, bytes: u64) bool {
        return self.encoder_bytes.load(.monotonic) + bytes <= self.bytes_max / share_divisor;
    }

    pub fn hasSpaceForMessages(self: *const BufferBudget) bool {
        return self.messages.usedBytes() <= self.bytes_max / share_divisor;
    }

    /// Return the limit on `window_bytes`.
    pub fn windowBytesMax(self: *const BufferBudget) u64 {
        return self.bytes_max / share_divisor;
    }

    /// Return the limit on `image_bytes`.
    pub fn imageBytesMax(self: *const BufferBudget) u64 {
        return @min(self.bytes_max / share_divisor, image_bytes_max);
    }
};
