//! 0-RTT anti-replay by ClientHello recording (RFC 8446 section 8.2), which BoringSSL leaves to the
//! application.
//!
//! A process-wide table holds a fingerprint of each ClientHello whose early data was accepted, so a
//! client without a valid ticket cannot fill it. A full table starts a new generation. A ticket
//! permits early data only with the table and generation that issued it. On another node or after a
//! restart, it resumes the session without early data.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const Atomic = std.atomic.Value;

/// Table size: 4 MB, paged in as it fills.
const slot_count = 1 << 19;
/// Fingerprints per generation. At 36 resumptions per second, this lasts for a ticket's lifetime.
const fingerprint_count_max = slot_count / 2;
/// Linear probing limit. If no slot is found, the client's early data is rejected.
const steps_max = 256;

/// The low byte of a fingerprint identifies its generation. Slots from earlier generations are
/// free.
var slots: [slot_count]Atomic(u64) = @splat(.init(0));
var generation: Atomic(u64) = .init(1);
var fingerprint_count: Atomic(u64) = .init(0);
/// Identifies this process's table inside tickets, and keeps clients from choosing their slots.
var table_key: [16]u8 = undefined;

/// Create the table's key. Call this once, before any thread starts.
pub fn prepare() void {
    sys.fillRandomRetrying(&table_key);
}

/// A ClientHello in one generation of the table.
pub const Hello = struct {
    generation: u64,
    mac: u64,

    /// Add the fingerprint after BoringSSL has accepted the early data. If this returns false, a
    /// replay on another thread may have been accepted too, and the connection must be closed.
    pub fn record(self: Hello) bool {
        while (self.findFreeSlot()) |free| {
            if (free.slot.cmpxchgStrong(free.value, self.fingerprint(), .acq_rel, .acquire)) |_| {
                continue;
            }
            // In a new generation, the fingerprint of the original may have been overwritten.
            if (self.generation != generation.load(.acquire)) return false;
            if (fingerprint_count.fetchAdd(1, .monotonic) + 1 == fingerprint_count_max) {
                fingerprint_count.store(0, .monotonic);
                _ = generation.fetchAdd(1, .release);
            }
            return true;
        }
        return false;
    }

    /// Return where the fingerprint belongs, or null if it is present or cannot be added.
    fn findFreeSlot(self: Hello) ?struct { slot: *Atomic(u64), value: u64 } {
        for (0..steps_max) |step| {
            const slot = &slots[(self.mac / 256 + step) % slot_count];
            const value = slot.load(.acquire);
            // The slots of a newer generation would appear to be free.
            if (self.generation != generation.load(.acquire)) return null;
            if (value == self.fingerprint()) return null;
            if (value & 0xff != self.fingerprint() & 0xff) return .{ .slot = slot, .value = value };
        }
        return null;
    }

    fn fingerprint(self: Hello) u64 {
        return self.mac & ~@as(u64, 0xff) | (self.generation % 255 + 1);
    }
};

/// Enable early data for a connection, or return null if its ClientHello is a replay. Call this
/// before the ticket is read.
pub fn checkHello(message: *const c.SSL_CLIENT_HELLO) ?Hello {
    // The PSK binder covers the random value, so a replay cannot change it.
    const random = message.random[0..message.random_len];
    const hello: Hello = .{
        .generation = generation.load(.acquire),
        .mac = std.crypto.auth.siphash.SipHash64(1, 3).toInt(random, &table_key),
    };
    if (offersEarlyData(message) and hello.findFreeSlot() == null) return null;
    // BoringSSL stores this in new tickets, and rejects early data if the ticket's value differs.
    const context = table_key ++ std.mem.toBytes(hello.generation);
    if (c.SSL_set_quic_early_data_context(message.ssl, &context, context.len) != 1) return null;
    c.SSL_set_early_data_enabled(message.ssl, 1);
    return hello;
}

fn offersEarlyData(message: *const c.SSL_CLIENT_HELLO) bool {
    var start: [*c]const u8 = undefined;
    var length: usize = 0;
    const kind = c.TLSEXT_TYPE_early_data;
    return c.SSL_early_callback_ctx_extension_get(message, kind, &start, &length) == 1;
}

test "a ClientHello is accepted once per generation, and a check alone records nothing" {
    const first = generation.load(.monotonic);
    var random = std.Random.DefaultPrng.init(3);
    for (0..fingerprint_count_max) |number| {
        const hello: Hello = .{ .generation = first, .mac = random.random().int(u64) };
        try std.testing.expect(hello.findFreeSlot() != null);
        try std.testing.expect(hello.record());
        if (number % 1000 == 0) try std.testing.expect(!hello.record());
    }
    // A thread that is still on the old generation accepts nothing.
    try std.testing.expect(!Hello.record(.{ .generation = first, .mac = 1 }));
    try std.testing.expect(Hello.record(.{ .generation = first + 1, .mac = 1 }));
    try std.testing.expect(!Hello.record(.{ .generation = first + 1, .mac = 1 }));
}

fn recordAll(accepted: []Atomic(u8)) void {
    var random = std.Random.DefaultPrng.init(4);
    const now = generation.load(.monotonic);
    for (accepted) |*count| {
        const hello: Hello = .{ .generation = now, .mac = random.random().int(u64) };
        if (hello.record()) _ = count.fetchAdd(1, .monotonic);
    }
}

test "only one of several threads accepts the same ClientHello" {
    var accepted: [100_000]Atomic(u8) = @splat(.init(0));
    var threads: [4]std.Thread = undefined;
    for (&threads) |*thread| thread.* = try std.Thread.spawn(.{}, recordAll, .{&accepted});
    for (threads) |thread| thread.join();
    for (accepted) |count| try std.testing.expectEqual(1, count.raw);
}
