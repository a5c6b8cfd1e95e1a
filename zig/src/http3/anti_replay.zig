//! That no early request is taken twice (RFC 8446 section 8.2): not by this thread, another one, or after a restart.
//!
//! Owns: a mark of each first message with early data that this process has taken, and how GnuTLS is led to ask for it.
//! Never: which tickets are good. One that is older than the marks gets a usual handshake.
//!
//! GnuTLS would forget all marks every ten seconds, and refuse every ticket from before: that of nearly every client.
//! So its window never ends, and the marks are forgotten when there are too many.

const std = @import("std");
const sys = @import("../sys.zig");
const gnutls = @import("gnutls.zig");
const Atomic = std.atomic.Value;

/// 4 MB, touched as they fill.
const place_count = 1 << 19;
/// Marks that are kept at a time: at ten returning clients a second, for as long as their tickets are good.
const mark_count_max = place_count / 2;
/// Behind so many others a new mark finds no place, and its client has to shake hands as if it were new.
const steps_max = 256;
/// GnuTLS takes no early data of a client that counts a moment more than we do since it got its ticket. Chrome counts
/// whole seconds, and would so be refused each second time; clocks do not run alike. Age proves nothing here.
const clock_tolerance_s = 10;

/// A mark's low byte names the turn in which it was set; those of an earlier one are free places.
var places: [place_count]Atomic(u64) = @splat(.init(0));
var turn: Atomic(u64) = .init(1);
var mark_count: Atomic(u64) = .init(0);

threadlocal var ahead_s: isize = 0;

/// What GnuTLS asks, for one thread.
pub const Replays = struct {
    /// Takes no ticket that is older than itself.
    guard: *gnutls.AntiReplay,
    turn: u64,

    /// Null: out of memory.
    pub fn init() ?Replays {
        const now = turn.load(.acquire);
        var made: ?*gnutls.AntiReplay = null;
        if (gnutls.gnutls_anti_replay_init(&made) != 0) return null;
        gnutls.gnutls_anti_replay_set_window(made.?, std.math.maxInt(c_uint));
        gnutls.gnutls_anti_replay_set_add_function(made.?, judge);
        return .{ .guard = made.?, .turn = now };
    }

    pub fn deinit(self: *Replays) void {
        gnutls.gnutls_anti_replay_deinit(self.guard);
    }

    /// Called while a client's first message is read, and before its ticket is; `rest` follows.
    pub fn watch(self: *Replays, session: *gnutls.Session) void {
        if (self.turn != turn.load(.monotonic)) if (init()) |next| {
            self.deinit();
            self.* = next;
        };
        gnutls.gnutls_anti_replay_set_ptr(self.guard, self);
        gnutls.gnutls_anti_replay_enable(session, self.guard);
        ahead_s = clock_tolerance_s;
    }
};

/// The message is read, and GnuTLS has our time again.
pub fn rest() void {
    ahead_s = 0;
}

/// By Python's thread, before an engine's threads need it.
pub fn prepare() void {
    if (gnutls.setClock) |set| set(tellTime);
}

fn tellTime(out: *gnutls.Moment) callconv(.c) void {
    const now_us: isize = @intCast(sys.wallMicroseconds());
    out.* = .{ .seconds = @divFloor(now_us, 1_000_000) + ahead_s, .nanoseconds = @mod(now_us, 1_000_000) * 1000 };
}

/// 0: take the early data. The message's name is a time of 12 bytes and the MAC by which it proves to know the ticket.
fn judge(user_data: ?*anyopaque, _: c_long, name: *const gnutls.Datum, _: *const gnutls.Datum) callconv(.c) c_int {
    const self: *const Replays = @ptrCast(@alignCast(user_data.?));
    return if (isNew(self.turn, std.mem.readInt(u64, name.bytes.?[12..20], .little))) 0 else gnutls.err_entry_exists;
}

fn isNew(now: u64, mac: u64) bool {
    if (now != turn.load(.acquire)) return false;
    if (mark_count.load(.monotonic) >= mark_count_max) {
        if (turn.cmpxchgStrong(now, now + 1, .release, .monotonic) == null) mark_count.store(0, .monotonic);
        return false;
    }
    const tag = now % 255 + 1;
    const mark = mac & ~@as(u64, 0xff) | tag;
    for (0..steps_max) |step| {
        const place = &places[(mac / 256 + step) % place_count];
        var found = place.load(.monotonic);
        if (found & 0xff != tag) found = place.cmpxchgStrong(found, mark, .monotonic, .monotonic) orelse {
            _ = mark_count.fetchAdd(1, .monotonic);
            return true;
        };
        if (found == mark) return false;
    }
    return false;
}

test "a message is taken once, by whichever thread, until all are forgotten" {
    const first = turn.load(.monotonic);
    var random = std.Random.DefaultPrng.init(3);
    for (0..mark_count_max) |number| {
        const mac = random.random().int(u64);
        try std.testing.expect(isNew(first, mac));
        if (number % 1000 == 0) try std.testing.expect(!isNew(first, mac));
    }
    // Who still knows the old ones takes none any more.
    try std.testing.expect(!isNew(first, 1));
    try std.testing.expect(!isNew(first, 2));
    try std.testing.expect(isNew(first + 1, 1));
    try std.testing.expect(!isNew(first + 1, 1));
}
