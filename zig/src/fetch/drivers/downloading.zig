//! Passes the origin's response to Python without using the cache. Python requests such a
//! background fetch, of the kind `download`, to read a file such as a sitemap.
//!
//! The first notification has the header lines, and the others have the body as the origin sent it.
//! Each starts with the ID of the command. neuro/engine/background_fetches.py joins them.

const std = @import("std");
const python = @import("../messages/python.zig");
const memory_account = @import("../../memory_account.zig");
const report = @import("../report.zig");
const Error = @import("../state/error.zig").Error;
const Headers = @import("../../http/headers.zig").Headers;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// The largest response body that the engine downloads for Python. A sitemap with the maximum
/// number of URLs has about 6 MiB without compression.
pub const body_bytes_max = 16 << 20;
const body_timeout_ms = 30_000;

/// Send Python the part of a downloaded response that has arrived since the last call. This runs
/// when the headers have arrived, each time that the receive buffer is full, and at the end. It
/// finishes the miss when the body is complete, has failed, is too large, or has timed out.
pub fn advance(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const fetch, const result = .{ miss.fetch.?, &miss.background.result };
    if (miss.stage == .fetching) {
        report.endAttempt(miss);
        miss.enter(.buffering);
        fetch.setAlarm(body_timeout_ms);
        if (!trySend(miss, try headers.serialize(scratch))) return miss.finish();
    }
    const body = &fetch.reading.body;
    result.body_bytes += body.items.len;
    if (result.body_bytes > body_bytes_max or !trySend(miss, body.items)) return miss.finish();
    memory_account.freeList(body);
    if (fetch.phase == .done) result.outcome = .downloaded;
    if (fetch.phase == .done or fetch.phase == .failed or !fetch.hasAlarm()) return miss.finish();
    fetch.wake();
}

fn trySend(miss: *const Miss, bytes: []const u8) bool {
    const id: u64 = miss.background.result_event.?.event.serial;
    return python.isResponsive(&miss.input) and
        python.send(&miss.input, 0, .{ .download = .{ .fetch_id = id, .bytes = bytes } });
}
