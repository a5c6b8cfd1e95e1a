//! 0-RTT anti-replay by ClientHello recording (RFC 8446 section 8.2), which BoringSSL leaves to the
//! application.
//!
//! A process-wide table holds a fingerprint of each ClientHello that offered early data, and starts
//! a new generation when it is full. A ticket permits early data only with the table and generation
//! that issued it. On another node or after a restart, it resumes the session without early data.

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

/// Enable early data for a connection unless its ClientHello is a replay. Call this before the
/// ticket is read.
pub fn checkHello(hello: *const c.SSL_CLIENT_HELLO) void {
    const now = generation.load(.acquire);
    // The PSK binder covers the random value, so a replay cannot change it.
    const random = hello.random[0..hello.random_len];
    const mac = std.crypto.auth.siphash.SipHash64(1, 3).toInt(random, &table_key);
    if (offersEarlyData(hello) and !isNew(now, mac)) return;
    // BoringSSL stores this in new tickets, and rejects early data if the ticket's value differs.
    const context = table_key ++ std.mem.toBytes(now);
    if (c.SSL_set_quic_early_data_context(hello.ssl, &context, context.len) != 1) return;
    c.SSL_set_early_data_enabled(hello.ssl, 1);
}

fn offersEarlyData(hello: *const c.SSL_CLIENT_HELLO) bool {
    var start: [*c]const u8 = undefined;
    var length: usize = 0;
    const kind = c.TLSEXT_TYPE_early_data;
    return c.SSL_early_callback_ctx_extension_get(hello, kind, &start, &length) == 1;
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
