//! Thread creation and the mutex used throughout the native library.
const std = @import("std");
const sys = @import("sys.zig");
const crash_report = @import("crash_report.zig");

/// Stack size of background threads. It also has to hold the process's static thread-local data.
const stack_bytes = 1 << 20;

pub fn spawn(comptime function: anytype, arguments: anytype) std.Thread.SpawnError!std.Thread {
    return std.Thread.spawn(.{ .stack_size = stack_bytes }, function, arguments);
}

/// Name the calling thread for `top -H`, and block the signals that Python's threads should get.
pub fn begin(comptime name: [:0]const u8) void {
    comptime std.debug.assert(name.len < 16);
    var every: std.c.sigset_t = undefined;
    var previous: std.c.sigset_t = undefined;
    _ = std.c.sigfillset(&every);
    for (crash_report.signals) |signal| _ = std.c.sigdelset(&every, signal);
    _ = std.c.pthread_sigmask(std.c.SIG.BLOCK, &every, &previous);
    _ = std.c.prctl(@backingInt(std.os.linux.PR.SET_NAME), name.ptr);
}

pub const Mutex = struct {
    word: std.c.pthread_mutex_t = .{},

    pub fn lock(self: *Mutex) void {
        _ = sys.os.pthread_mutex_lock(&self.word);
    }

    pub fn unlock(self: *Mutex) void {
        _ = sys.os.pthread_mutex_unlock(&self.word);
    }
};
