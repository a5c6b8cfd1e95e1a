//! Input and output buffers of a connection, and the per-thread pool of receive buffers.
//!
//! An idle connection holds no buffer.

const sys = @import("../sys.zig");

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
        sys.freeBytes(self.buffer);
        self.* = .{};
    }

    /// Consume `count` bytes, and free the buffer if it is then empty.
    pub fn skip(self: *Pending, count: usize) void {
        self.at += count;
        if (self.at == self.buffer.len) self.deinit();
    }

    /// Append `more` to the unsent bytes. Returns false if out of memory.
    pub fn append(self: *Pending, more: []const u8) bool {
        if (more.len == 0) return true;
        const rest = self.slice();
        const joined = sys.allocateBytes(rest.len + more.len) orelse return false;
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
    const kept_max = 64;

    large_bytes: usize = 0,
    kept: [2][kept_max][*]u8 = undefined,
    kept_count: [2]usize = .{ 0, 0 },

    /// Return a buffer of at least `wanted` bytes, or null if out of memory. Sizes above
    /// `large_bytes` are not pooled.
    pub fn take(self: *Buffers, wanted: usize) ?[]u8 {
        if (wanted > self.large_bytes) return sys.allocateBytes(wanted);
        const class: usize = if (wanted <= small_bytes) 0 else 1;
        const size = if (class == 0) small_bytes else self.large_bytes;
        if (self.kept_count[class] > 0) {
            self.kept_count[class] -= 1;
            return self.kept[class][self.kept_count[class]][0..size];
        }
        return sys.allocateBytes(size);
    }

    pub fn give(self: *Buffers, buffer: []u8) void {
        const class: usize = if (buffer.len == small_bytes) 0 else 1;
        if (buffer.len > self.large_bytes) return sys.freeBytes(buffer);
        if (self.kept_count[class] == kept_max) return sys.freeBytes(buffer);
        self.kept[class][self.kept_count[class]] = buffer.ptr;
        self.kept_count[class] += 1;
    }

    /// Copy leftover input to a dedicated buffer, or release the buffer if none is left. Returns
    /// false if out of memory.
    pub fn saveLeftover(self: *Buffers, in: *Input) bool {
        const held = in.length();
        if (held == 0) {
            self.clear(in);
            return true;
        }
        if (in.is_owned) return true;
        const own = self.take(held) orelse return false;
        @memcpy(own[0..held], in.slice());
        in.* = .{ .buffer = own, .end = @intCast(held), .is_owned = true };
        return true;
    }

    pub fn clear(self: *Buffers, in: *Input) void {
        if (in.is_owned) self.give(in.buffer);
        in.* = .{};
    }

    pub fn deinit(self: *Buffers) void {
        for ([_]usize{ small_bytes, self.large_bytes }, 0..) |size, class| {
            for (self.kept[class][0..self.kept_count[class]]) |start| sys.freeBytes(start[0..size]);
            self.kept_count[class] = 0;
        }
    }
};
