//! Wrappers for `timerfd`.

const std = @import("std");
const sys = @import("../sys.zig");
const linux = std.os.linux;

pub fn createTimer() c_int {
    const flags = linux.TFD{ .CLOEXEC = true, .NONBLOCK = true };
    return sys.os.timerfd_create(.MONOTONIC, @bitCast(flags));
}

pub fn setTimer(fd: c_int, time_ns: u64) void {
    // Zero would disarm the timer.
    const at = @max(time_ns, 1);
    const alarm = linux.itimerspec{ .it_interval = .{ .sec = 0, .nsec = 0 }, .it_value = .{
        .sec = @intCast(at / std.time.ns_per_s),
        .nsec = @intCast(at % std.time.ns_per_s),
    } };
    _ = sys.os.timerfd_settime(fd, @bitCast(linux.TFD.TIMER{ .ABSTIME = true }), &alarm, null);
}
