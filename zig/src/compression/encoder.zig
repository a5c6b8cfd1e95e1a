//! Streaming encoder for the content codings gzip, br and zstd (RFC 9110 section 8.4.1).
//!
//! The window is no larger than the body needs, so a small response does not pay for large tables.
//! The libraries allocate from the account of the miss. They do so lazily, so the parameters are
//! chosen by an estimate of the final size.

const std = @import("std");
const memory_account = @import("../memory_account.zig");
const Brotli = @import("brotli.zig").Brotli;
const BufferBudget = @import("../shared/limits/buffer_budget.zig").BufferBudget;
const Gzip = @import("gzip.zig").Gzip;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Zstd = @import("zstd.zig").Zstd;

/// Free space that the output has before each call of a library.
const output_bytes_min = 8 << 10;

const window_log_min = 10;
/// 1 MiB. RFC 9659 allows up to 8 MiB for zstd.
const window_log_max = 20;
const compact_window_log = 16;
/// Measured memory in mid-stream: of brotli and zstd with the largest window, and of gzip and the
/// compact encoders.
const full_size_bytes = 6 << 20;
const compact_bytes = 448 << 10;
/// Growth of the hash tables and buffers with the window, until they reach their full size.
const bytes_per_window_byte = 32;

pub const Coding = enum { gzip, br, zstd };

pub const Mode = enum {
    /// More input follows. The encoder may hold back output.
    more,
    /// Emit everything that a decoder needs to reproduce the input so far.
    flush,
    /// End the stream. No write may follow.
    finish,
};

pub const Parameters = struct {
    account: *MemoryAccount,
    window_log: u6,
    /// Whether to compress less in order to save memory.
    is_compact: bool,
};

pub const Encoder = struct {
    codec: union(Coding) { gzip: Gzip, br: Brotli, zstd: Zstd },
    budget: *BufferBudget,
    expected_bytes: u64,

    /// Create an encoder. `coding` must name a `Coding`. `size_hint` is the expected length of the
    /// input; a wrong hint only makes compression worse.
    pub fn create(
        coding: []const u8,
        size_hint: ?u64,
        budget: *BufferBudget,
        account: *MemoryAccount,
    ) error{OutOfMemory}!*Encoder {
        const known = std.meta.stringToEnum(Coding, coding).?;
        const window_bytes: u64 = std.math.clamp(
            size_hint orelse 1 << window_log_max,
            1 << window_log_min,
            1 << window_log_max,
        );
        const window_log: u6 = @intCast(std.math.log2_int_ceil(u64, window_bytes));
        const wanted_bytes: u64 = @min(
            compact_bytes + bytes_per_window_byte * window_bytes,
            full_size_bytes,
        );
        const is_compact = known == .gzip or !budget.hasSpaceForEncoder(wanted_bytes);
        const parameters: Parameters = .{
            .account = account,
            .window_log = if (is_compact) @min(window_log, compact_window_log) else window_log,
            .is_compact = is_compact,
        };

        const self = try account.allocator().create(Encoder);
        errdefer memory_account.free(self);
        self.* = .{
            .codec = undefined,
            .budget = budget,
            .expected_bytes = if (is_compact) compact_bytes else wanted_bytes,
        };
        switch (known) {
            inline else => |tag| {
                self.codec = @unionInit(@TypeOf(self.codec), @tagName(tag), undefined);
                try @field(self.codec, @tagName(tag)).init(parameters);
            },
        }
        _ = self.budget.encoder_bytes.fetchAdd(self.expected_bytes, .monotonic);
        return self;
    }

    /// Return the amount of input that takes up to about 1 ms to compress.
    pub fn stepBytes(self: *const Encoder) usize {
        return if (self.codec == .zstd) 128 << 10 else 32 << 10;
    }

    /// Compress all of `input`, and append the output to `out`, which uses the same account. After
    /// an error the encoder can only be destroyed.
    pub fn write(
        self: *Encoder,
        input: []const u8,
        mode: Mode,
        out: *std.ArrayList(u8),
    ) error{OutOfMemory}!void {
        var unread = input;
        while (true) {
            try out.ensureUnusedCapacity(MemoryAccount.of(self).allocator(), output_bytes_min);
            var space = out.unusedCapacitySlice();
            const is_complete = switch (self.codec) {
                inline else => |*codec| try codec.compress(&unread, mode, &space),
            };
            out.items.len = out.capacity - space.len;
            if (is_complete) return;
        }
    }

    pub fn destroy(self: *Encoder) void {
        switch (self.codec) {
            inline else => |*codec| codec.deinit(),
        }
        _ = self.budget.encoder_bytes.fetchSub(self.expected_bytes, .monotonic);
        memory_account.free(self);
    }
};

test "encoders beyond their share of the budget are compact, and all release their charge" {
    var account = MemoryAccount{};
    var budget: BufferBudget = .{ .bytes_max = 32 << 20 };
    var encoders: [4]*Encoder = undefined;
    for (&encoders, [_][]const u8{ "br", "zstd", "br", "gzip" }) |*encoder, coding| {
        encoder.* = try .create(coding, null, &budget, &account);
    }
    try std.testing.expectEqual(
        full_size_bytes + 3 * compact_bytes,
        budget.encoder_bytes.raw,
    );
    for (encoders) |encoder| {
        var out: std.ArrayList(u8) = .empty;
        defer out.deinit(account.allocator());
        for ([_]Mode{ .more, .flush, .finish }) |mode| {
            try encoder.write(&@as([1000]u8, @splat('a')), mode, &out);
        }
        try std.testing.expect(out.items.len > 0 and out.items.len < 100);
        const before = account.usedBytes();
        encoder.destroy();
        try std.testing.expect(before - account.usedBytes() > 64 << 10);
    }
    try std.testing.expectEqual(0, account.usedBytes());
    try std.testing.expectEqual(0, budget.encoder_bytes.raw);
}
