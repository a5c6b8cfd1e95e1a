//! Finds the gaps in a large file that is cached in slices: the slices that a client's response
//! needs and the cache lacks.

const read_ahead_bytes_max = @import("transfer.zig").read_ahead_bytes_max;
const skip_bytes_max = @import("transfer.zig").skip_bytes_max;
const Command = @import("../../shared/python_command.zig").Command;
const SliceLock = @import("../../shared/slice_locks.zig").SliceLock;
const Span = @import("../../http/caching/range.zig").Span;
const Transfer = @import("transfer.zig").Transfer;

/// Before the headers of a 200 for a sliced file are sent, at most this many of its slices are
/// looked up to see whether any must be fetched.
const checked_slices_max = 256;

/// A slice of a large file that the cache lacks, and the bytes that the client needs from there on.
/// `at` is the file offset of the first needed byte in that slice, and `end` is the end of the
/// client's range.
pub const Gap = struct { number: u64, at: u64, end: u64 };

fn gapAt(transfer: *const Transfer, number: u64, span: Span) ?Gap {
    if (transfer.find(number) != null) return null;
    return .{
        .number = number,
        .at = @max(span.offset, transfer.file.spanOf(number).offset),
        .end = span.end(),
    };
}

/// Return the first slice of a file that the client's response needs, that is not cached, and that
/// no origin request in progress will deliver. Returns null if none is found. Clients often abandon
/// a download, so only the start of the requested bytes is examined.
pub fn findFirst(transfer: *const Transfer) ?Gap {
    var left: u64 = if (transfer.head.?.response.status == 200)
        checked_slices_max
    else
        transfer.parts.len + transfer.file.numberAt(read_ahead_bytes_max);
    for (transfer.parts) |part| {
        var covered_end: u64 = 0;
        var number = transfer.file.numberAt(part.span.offset);
        while (left > 0 and
            part.span.length > 0 and
            transfer.file.spanOf(number).offset < part.span.end()) : (number += 1)
        {
            left -= 1;
            const gap = gapAt(transfer, number, part.span) orelse continue;
            if (isComing(transfer, gap) or gap.at < covered_end) continue;
            const lock = findLock(transfer, gap);
            covered_end = lock.responseEnd().load(.seq_cst);
            if (gap.at >= covered_end or !lock.wait()) return gap;
        }
    }
    return null;
}

/// Return the next missing slice of a file to fetch for this client. Returns null if all slices are
/// cached from the client's position to the end of the read-ahead window.
pub fn findNext(transfer: *Transfer) ?Gap {
    if (!transfer.isReading()) return null;
    if (transfer.head != null) {
        // Store the rest of the open response before another request replaces it.
        const stream = transfer.stream orelse return transfer.first_gap;
        const number = transfer.file.numberAt(stream.at);
        if (transfer.canStore(number)) {
            return .{ .number = number, .at = stream.at, .end = stream.end };
        }
        return transfer.first_gap;
    }
    const span = transfer.parts[0].span;
    if (span.length == 0) return null;
    const current = transfer.file.numberAt(span.offset);
    if (transfer.isWritable()) {
        if (gapAt(transfer, current, span)) |gap| {
            // If the slice has been evicted since it was found, the cache has no space for the
            // read-ahead.
            if (current < transfer.checked_number) transfer.read_ahead_bytes = 0;
            transfer.checked_number = current;
            return gap;
        }
    }
    if (transfer.is_read_ahead_paused) return null;
    const last = @min(
        transfer.file.numberAt(span.end() - 1),
        transfer.file.numberAt(span.offset + transfer.read_ahead_bytes) + 1,
    );
    transfer.checked_number = @max(transfer.checked_number, current);
    while (transfer.checked_number <= last) : (transfer.checked_number += 1) {
        if (gapAt(transfer, transfer.checked_number, span)) |gap| return gap;
    }
    return null;
}

/// Return the lock to wait for, in order to get a missing slice of a file from another request's
/// origin response. Normally that is the lock of the slice itself. If a response that contains the
/// slice is paused a few cached slices before it, the result is the lock at which it is paused.
pub fn findLock(transfer: *const Transfer, gap: Gap) SliceLock {
    for (0..@min(gap.number, transfer.file.numberAt(skip_bytes_max)) + 1) |distance| {
        const lock = transfer.lockOf(gap.number - distance);
        if (distance > 0 and transfer.find(lock.number) == null) break;
        if (lock.responseEnd().load(.seq_cst) > gap.at) return lock;
    }
    return transfer.lockOf(gap.number);
}

/// Whether the origin response that this download already has open will deliver the first needed
/// byte of a missing slice, so that no new request is necessary.
pub fn isComing(transfer: *const Transfer, gap: Gap) bool {
    const stream = transfer.stream orelse return false;
    return stream.at <= gap.at and gap.at < stream.end;
}

/// Whether the client's response cannot proceed until the slice at this file offset is available.
/// If not, fetching that slice would only be read-ahead.
pub fn isStalledAt(transfer: *const Transfer, position: u64) bool {
    if (!transfer.isReading()) return false;
    const is_next =
        transfer.file.numberAt(position) == transfer.file.numberAt(transfer.parts[0].span.offset);
    if (transfer.head) |head| return is_next or head.response.status == 200;
    return is_next and transfer.isWritable();
}

test "slices: a gap that can no longer be stored is not sent before the response head" {
    const std = @import("std");
    var worker: @import("../../downstream/thread_state.zig").Worker = undefined;
    worker.exchanges, worker.loop.now_ms, worker.loop.now_us = .{ .{}, 0, 0 };
    var context = @import("../state/context.zig").Context{
        .worker = &worker,
        .fetches = undefined,
        .nonce = 0,
        .scratch_buffer = &.{},
    };
    var exchange = @import("../../proxy/exchange.zig").Exchange{ .request = 1 };
    var input = @import("../state/input.zig").Input{
        .context = &context,
        .id = 1,
        .arena = undefined,
        .event = undefined,
        .snapshot = undefined,
        .is_background = false,
    };
    var account = @import("../../memory_account.zig").MemoryAccount{};
    var received = "abcd".*;
    var body = @import("../forwarding/body_filter.zig").BodyFilter{};
    body.output = .fromOwnedSlice(&received);
    var state = @import("slices.zig").State{};
    const head = Command.create(&account, .respond, 1, "").?;
    defer head.destroy();
    head.response.status = 200;
    const whole = Span{ .offset = 0, .length = 8 };
    var parts = [_]@import("../../http/caching/reply.zig").Part{.{ .framing = "", .span = whole }};
    var transfer = Transfer{
        .input = &input,
        .state = &state,
        .downstream = &.{
            .input = &input,
            .account = &account,
            .exchange = &exchange,
            .request_id = 1,
        },
        .body = &body,
        .file = .{
            .loop = &worker.loop,
            .manifest = undefined,
            .layout = .{ .total_bytes = 8, .slice_bytes = 4, .nonce = 0 },
        },
        .head = head,
        .parts = &parts,
        .stream = .{ .upstream = undefined, .body = &body, .at = 0, .end = 4 },
        .has_followers = true,
        .budget_bytes = 8,
        .started_ms = 0,
        .used_ms = 0,
    };

    const gap = findNext(&transfer).?;
    // This has the same effect on `canStore` as a purge by another thread at this moment.
    transfer.budget_bytes = 0;
    var scratch = context.scratch();
    try std.testing.expectEqual(.progressed, try transfer.fillGap(&scratch, gap));
    try std.testing.expectEqual(whole, parts[0].span);
}
