//! Input and output buffers of a connection, and the per-thread pool of receive buffers.
//!
//! An idle connection holds no buffer.

const memory_account = @import("../memory_account.zig");
const Link = @import("transport_interface.zig").Link;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;

/// Received bytes that have not been consumed. They start in the thread's shared inbox, and any
/// leftover is moved to a dedicated buffer (`is_owned`).
pub const Input = struct {
    buffer: []u8 = &.{},
    start: u32 = 0,
    end: u32 = 0,
    is_owned: bool = false,

    pub fn slice(self: *const Input) []u8 {
        return self.buffer[self.start..self.end];
    }

    pub fn length(self: *const Input) usize {
        return self.end - self.start;
    }

    pub fn skip(self: *Input, count: usize) void {
        self.start += @intCast(count);
    }
};

/// Heap-allocated output that the kernel has not accepted yet.
pub const Pending = struct {
    buffer: []u8 = &.{},
    at: usize = 0,

    pub fn slice(self: *const Pending) []const u8 {
        return self.buffer[self.at..];
    }

    pub fn deinit(self: *Pending) void {
        if (self.buffer.len > 0) memory_account.free(self.buffer.ptr);
        self.* = .{};
    }

    /// Consume `count` bytes, and free the buffer if it is then empty.
    pub fn skip(self: *Pending, count: usize) void {
        self.at += count;
        if (self.at == self.buffer.len) self.deinit();
    }

    /// Append `more` to the unsent bytes. Returns false if out of memory.
    pub fn append(self: *Pending, account: *MemoryAccount, more: []const u8) bool {
        if (more.len == 0) return true;
        const rest = self.slice();
        const joined = account.allocate(rest.len + more.len) orelse return false;
        @memcpy(joined[0..rest.len], rest);
        @memcpy(joined[rest.len..], more);
        self.deinit();
        self.buffer = joined;
        return true;
    }
};

/// A thread's pool of receive buffers, with a short free list for each of two sizes.
pub const Buffers = struct {
    pub const small_bytes = 4096;

    large_bytes: usize = 0,
    small: memory_account.BlockPool(1) = .{},
    large: memory_account.BlockPool(1) = .{},

    /// Return a buffer of at least `wanted` bytes, or null if out of memory. Sizes above
    /// `large_bytes` are not pooled.
    pub fn take(self: *Buffers, account: *MemoryAccount, wanted: usize) ?[]u8 {
        if (wanted <= small_bytes) return self.small.take(account, 0, small_bytes);
        if (wanted <= self.large_bytes) return self.large.take(account, 0, self.large_bytes);
        return account.allocate(wanted);
    }

    pub fn give(self: *Buffers, buffer: []u8) void {
        if (buffer.len == small_bytes) return self.small.give(0, buffer.ptr);
        if (buffer.len == self.large_bytes) return self.large.give(0, buffer.ptr);
        memory_account.free(buffer.ptr);
    }

    /// Copy leftover input to a dedicated buffer, or release the buffer if none is left. Returns
    /// false if out of memory.
    pub fn saveLeftover(self: *Buffers, link: *Link) bool {
        const in = &link.input;
        const held = in.length();
        if (held == 0) {
            self.clear(in);
            return true;
        }
        if (in.is_owned) return true;
        const own = self.take(link.memory, held) orelse return false;
        @memcpy(own[0..held], in.slice());
        in.* = .{ .buffer = own, .end = @intCast(held), .is_owned = true };
        return true;
    }

    pub fn clear(self: *Buffers, in: *Input) void {
        if (in.is_owned) self.give(in.buffer);
        in.* = .{};
    }

    pub fn deinit(self: *Buffers) void {
        self.small.deinit();
        self.large.deinit();
    }
};
