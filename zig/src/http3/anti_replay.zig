//! 0-RTT anti-replay by ClientHello recording (RFC 8446 section 8.2), across threads and restarts.
//!
//! A process-wide table holds a fingerprint of each ClientHello whose early data was accepted. A
//! ticket older than the table gets a regular handshake.
//!
//! By default, GnuTLS would start a new window every ten seconds and reject early data for all
//! older tickets, which is nearly all of them. So its window is made infinite, and the table starts
//! a new generation when it is full.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;

/// Table size: 4 MB, paged in as it fills.
const slot_count = 1 << 19;
/// Fingerprints per generation. At ten resumptions per second, this lasts for a ticket's lifetime.
const fingerprint_count_max = slot_count / 2;
/// Linear probing limit. If no slot is found, the client's early data is rejected.
const steps_max = 256;
/// GnuTLS rejects early data if the client's ticket age is even slightly greater than ours. Chrome
/// counts whole seconds and would be rejected half the time, and clocks drift. Replay protection
/// does not depend on the age here.
const clock_tolerance_s = 10;

/// The low byte of a fingerprint identifies its generation. Slots from earlier generations are
/// free.
var slots: [slot_count]Atomic(u64) = @splat(.init(0));
var generation: Atomic(u64) = .init(1);
var fingerprint_count: Atomic(u64) = .init(0);

threadlocal var clock_offset_s: isize = 0;

/// One thread's GnuTLS anti-replay state.
pub const AntiReplay = struct {
    /// Rejects early data for tickets issued before it was created.
    handle: c.gnutls_anti_replay_t,
    generation: u64,

    /// Create the state for the current generation. Returns null if out of memory.
    pub fn init() ?AntiReplay {
        const now = generation.load(.acquire);
        var made: c.gnutls_anti_replay_t = null;
        if (c.gnutls_anti_replay_init(&made) != 0) return null;
        c.gnutls_anti_replay_set_window(made.?, std.math.maxInt(c_uint));
        c.gnutls_anti_replay_set_add_function(made.?, checkReplay);
        return .{ .handle = made.?, .generation = now };
    }

    pub fn deinit(self: *AntiReplay) void {
        c.gnutls_anti_replay_deinit(self.handle);
    }

    /// Enable replay checks and advance the GnuTLS clock. Call this while a ClientHello is
    /// processed, before its ticket is read, and call `restoreClock` afterward.
    pub fn watch(self: *AntiReplay, session: c.gnutls_session_t) void {
        if (self.generation != generation.load(.monotonic)) {
            if (init()) |next| {
                self.deinit();
                self.* = next;
            }
        }
        c.gnutls_anti_replay_set_ptr(self.handle, self);
        c.gnutls_anti_replay_enable(session, self.handle);
        clock_offset_s = clock_tolerance_s;
    }
};

/// Restore the GnuTLS clock after a ClientHello has been processed.
pub fn restoreClock() void {
    clock_offset_s = 0;
}

/// Install the adjustable GnuTLS clock. Runs on Python's thread before engine threads need it.
pub fn prepare() void {
    if (setClock) |set| set(readClock);
}

const Clock = fn (*std.c.timespec) callconv(.c) void;
/// Replace the GnuTLS clock. No header declares this test hook. It is null if the library lacks it.
const setClock = @extern(?*const fn (*const Clock) callconv(.c) void, .{
    .name = "_gnutls_global_set_gettime_function",
    .linkage = .weak,
});

fn readClock(out: *std.c.timespec) callconv(.c) void {
    const now_us: isize = @intCast(sys.wallMicroseconds());
    out.* = .{
        .sec = @divFloor(now_us, 1_000_000) + clock_offset_s,
        .nsec = @mod(now_us, 1_000_000) * 1000,
    };
}

/// Return 0 to accept the early data. The key is a 12-byte timestamp followed by the PSK binder.
fn checkReplay(
    user_data: ?*anyopaque,
    _: c_long,
    name: ?*const c.gnutls_datum_t,
    _: ?*const c.gnutls_datum_t,
) callconv(.c) c_int {
    const self: *const AntiReplay = @ptrCast(@alignCast(user_data.?));
    if (isNew(self.generation, std.mem.readInt(u64, name.?.data[12..20], .little))) return 0;
    return c.GNUTLS_E_DB_ENTRY_EXISTS;
}

fn isNew(now: u64, mac: u64) bool {
    if (now != generation.load(.acquire)) return false;
    if (fingerprint_count.load(.monotonic) >= fingerprint_count_max) {
        if (generation.cmpxchgStrong(now, now + 1, .release, .monotonic) == null) {
            fingerprint_count.store(0, .monotonic);
        }
        return false;
    }
    const tag = now % 255 + 1;
    const fingerprint = mac & ~@as(u64, 0xff) | tag;
    for (0..steps_max) |step| {
        const slot = &slots[(mac / 256 + step) % slot_count];
        var found = slot.load(.monotonic);
        if (found & 0xff != tag) {
            found = slot.cmpxchgStrong(found, fingerprint, .monotonic, .monotonic) orelse {
                _ = fingerprint_count.fetchAdd(1, .monotonic);
                return true;
            };
        }
        if (found == fingerprint) return false;
    }
    return false;
}

test "a ClientHello is accepted once per generation" {
    const first = generation.load(.monotonic);
    var random = std.Random.DefaultPrng.init(3);
    for (0..fingerprint_count_max) |number| {
        const mac = random.random().int(u64);
        try std.testing.expect(isNew(first, mac));
        if (number % 1000 == 0) try std.testing.expect(!isNew(first, mac));
    }
    // A thread that is still on the old generation accepts nothing.
    try std.testing.expect(!isNew(first, 1));
    try std.testing.expect(!isNew(first, 2));
    try std.testing.expect(isNew(first + 1, 1));
    try std.testing.expect(!isNew(first + 1, 1));
}
