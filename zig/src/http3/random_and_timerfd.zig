//! Wrappers for `getrandom` and `timerfd`.

const second = 1_000_000_000;
extern "c" fn read(fd: c_int, to: [*]u8, count: usize) isize;
extern "c" fn getrandom(to: [*]u8, count: usize, flags: c_uint) isize;

/// Fill `to` with random bytes from the kernel. Reads of up to 256 bytes are never short.
pub fn fillRandom(to: []u8) void {
    var rest = to;
    while (rest.len > 0) {
        const count = getrandom(rest.ptr, @min(rest.len, 256), 0);
        if (count > 0) rest = rest[@intCast(count)..];
    }
}

const Timespec = extern struct { seconds: isize = 0, nanoseconds: isize = 0 };
const Alarm = extern struct { interval: Timespec = .{}, value: Timespec };
const TFD_FLAGS = 0o2000000 | 0o4000; // CLOEXEC, NONBLOCK
const TFD_TIMER_ABSTIME = 1;
extern "c" fn timerfd_create(clock: c_int, flags: c_int) c_int;
extern "c" fn timerfd_settime(fd: c_int, flags: c_int, new: *const Alarm, old: ?*Alarm) c_int;

pub fn createTimer() c_int {
    return timerfd_create(1, TFD_FLAGS); // CLOCK_MONOTONIC, the engine's clock.
}

pub fn setTimer(fd: c_int, time_ns: u64) void {
    // Zero would disarm the timer.
    const at = @max(time_ns, 1);
    const alarm = Alarm{ .value = .{
        .seconds = @intCast(at / second),
        .nanoseconds = @intCast(at % second),
    } };
    _ = timerfd_settime(fd, TFD_TIMER_ABSTIME, &alarm, null);
}

pub fn clearTimer(fd: c_int) void {
    var count: [8]u8 = undefined;
    _ = read(fd, &count, count.len);
}
