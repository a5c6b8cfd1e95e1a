//! Thread creation and the mutex used throughout the native library.
const std = @import("std");
const c = std.c;

/// Stack size of background threads. It also has to hold the process's static thread-local data.
const stack_bytes = 1 << 20;

pub fn spawn(comptime function: anytype, arguments: anytype) std.Thread.SpawnError!std.Thread {
    return std.Thread.spawn(.{ .stack_size = stack_bytes }, function, arguments);
}

/// Name the calling thread for `top -H`, and block all signals so that Python's threads get them.
pub fn begin(comptime name: [:0]const u8) void {
    comptime std.debug.assert(name.len < 16);
    const every: SignalSet = .{ .words = @splat(std.math.maxInt(u64)) };
    _ = pthread_sigmask(signal_block, &every, null);
    _ = prctl(set_name, name.ptr);
}

pub const Mutex = struct {
    word: c.pthread_mutex_t = .{},

    pub fn lock(self: *Mutex) void {
        _ = c.pthread_mutex_lock(&self.word);
    }

    pub fn unlock(self: *Mutex) void {
        _ = c.pthread_mutex_unlock(&self.word);
    }
};

const set_name = 15;
const signal_block = 0;
/// glibc and musl both use 1024 bits.
const SignalSet = extern struct { words: [16]u64 };

extern "c" fn prctl(option: c_int, ...) c_int;
extern "c" fn pthread_sigmask(how: c_int, set: *const SignalSet, old: ?*SignalSet) c_int;
