//! Bytes that wait: received and not parsed yet, or written and not sent yet.
//!
//! Owns: the memory of both, and a thread's pool of receive buffers. Never: system calls on a socket, or what the
//! bytes mean. An idle connection holds no buffer.

const sys = @import("../sys.zig");

/// Bytes that were received and wait. They lie in the thread's own buffer during a turn and move to
/// one of their own (`is_owned`) when the turn ends with some left.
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

/// Response bytes that the kernel has not taken yet; malloc'd.
pub const Pending = struct {
    buffer: []u8 = &.{},
    at: usize = 0,

    pub fn slice(self: *const Pending) []const u8 {
        return self.buffer[self.at..];
    }

    pub fn deinit(self: *Pending) void {
        if (self.buffer.len > 0) sys.free(self.buffer.ptr);
        self.* = .{};
    }

    /// So many bytes were taken; the memory goes with the last one.
    pub fn skip(self: *Pending, count: usize) void {
        self.at += count;
        if (self.at == self.buffer.len) self.deinit();
    }

    /// Keeps what is left plus `more`; false: out of memory.
    pub fn append(self: *Pending, more: []const u8) bool {
        if (more.len == 0) return true;
        const rest = self.slice();
        const raw = sys.malloc(rest.len + more.len) orelse return false;
        const joined = @as([*]u8, @ptrCast(raw))[0 .. rest.len + more.len];
        @memcpy(joined[0..rest.len], rest);
        @memcpy(joined[rest.len..], more);
        self.deinit();
        self.buffer = joined;
        return true;
    }
};

/// Receive buffers of a thread, in two sizes; a few free ones are kept.
pub const Buffers = struct {
    pub const small_bytes = 4096;
    const kept_max = 64;

    large_bytes: usize = 0,
    kept: [2][kept_max][*]u8 = undefined,
    kept_count: [2]usize = .{ 0, 0 },

    /// A buffer of `wanted` bytes or more; null: out of memory. Beyond large_bytes it is none of those that are kept.
    pub fn take(self: *Buffers, wanted: usize) ?[]u8 {
        if (wanted > self.large_bytes) {
            const own = sys.malloc(wanted) orelse return null;
            return @as([*]u8, @ptrCast(own))[0..wanted];
        }
        const class: usize = if (wanted <= small_bytes) 0 else 1;
        const size = if (class == 0) small_bytes else self.large_bytes;
        if (self.kept_count[class] > 0) {
            self.kept_count[class] -= 1;
            return self.kept[class][self.kept_count[class]][0..size];
        }
        const raw = sys.malloc(size) orelse return null;
        return @as([*]u8, @ptrCast(raw))[0..size];
    }

    pub fn give(self: *Buffers, buffer: []u8) void {
        const class: usize = if (buffer.len == small_bytes) 0 else 1;
        if (buffer.len > self.large_bytes) return sys.free(buffer.ptr);
        if (self.kept_count[class] == kept_max) return sys.free(buffer.ptr);
        self.kept[class][self.kept_count[class]] = buffer.ptr;
        self.kept_count[class] += 1;
    }

    /// Leftover bytes leave the thread's buffer; an empty input gives its own back. False: out of memory.
    pub fn keepRest(self: *Buffers, in: *Input) bool {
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
        for (0..2) |class| {
            for (self.kept[class][0..self.kept_count[class]]) |pointer| sys.free(pointer);
            self.kept_count[class] = 0;
        }
    }
};
