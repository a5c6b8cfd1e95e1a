//! Thread creation and the synchronization used throughout the native library.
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

/// A mutex that records its holder, for assertions.
pub const CheckedMutex = struct {
    mutex: Mutex = .{},
    /// A thread compares this only with its own ID, which no other thread stores.
    holder: std.atomic.Value(std.Thread.Id) = .init(0),

    pub fn lock(self: *CheckedMutex) void {
        std.debug.assert(!self.isHeld());
        self.mutex.lock();
        self.holder.store(std.Thread.getCurrentId(), .monotonic);
    }

    pub fn unlock(self: *CheckedMutex) void {
        std.debug.assert(self.isHeld());
        self.holder.store(0, .monotonic);
        self.mutex.unlock();
    }

    /// Whether the calling thread holds the mutex.
    pub fn isHeld(self: *const CheckedMutex) bool {
        return self.holder.load(.monotonic) == std.Thread.getCurrentId();
    }
};

/// Lets one thread sleep until any other reports activity. Further reports cost one load each.
pub const Activity = struct {
    state: std.atomic.Value(State) align(64) = .init(.active),

    const State = enum(u32) { active, quiet, sleeping };

    pub inline fn notify(self: *Activity) void {
        if (self.state.load(.monotonic) != .active) self.wake();
    }

    /// Like `notify`, and the thread sees the caller's earlier writes after its next `take`.
    pub noinline fn wake(self: *Activity) void {
        if (self.state.swap(.active, .acq_rel) != .sleeping) return;
        _ = std.os.linux.futex_3arg(&self.state.raw, .{ .cmd = .WAKE, .private = true }, 1);
    }

    /// Return whether there was activity since the last call.
    pub fn take(self: *Activity) bool {
        return self.state.swap(.quiet, .acq_rel) == .active;
    }

    /// Sleep until there has been activity since the last `take`, for at most `timeout_us`.
    pub fn wait(self: *Activity, timeout_us: u64) void {
        if (self.state.cmpxchgStrong(.quiet, .sleeping, .acq_rel, .monotonic) != null) return;
        _ = std.os.linux.futex_4arg(
            &self.state.raw,
            .{ .cmd = .WAIT, .private = true },
            @backingInt(State.sleeping),
            &.{
                .sec = @intCast(timeout_us / std.time.us_per_s),
                .nsec = @intCast(timeout_us % std.time.us_per_s * std.time.ns_per_us),
            },
        );
    }
};
