//! The body of a request on its way to Python, before its answer begins and while it streams.
//!
//! Owns: how much of a body is read and when, and what becomes of the rest when the answer is over. Never:
//! where a body ends (http/body.zig). An answer does not end its request: an origin may answer while it
//! still reads, so both directions go on side by side, each at the pace of who takes its bytes.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const events = @import("../answers/events.zig");
const hit = @import("../answers/hit.zig");
const stream = @import("stream.zig");
const Worker = @import("worker.zig").Worker;
const Connection = @import("connection.zig").Connection;

/// Whether the rest of a body is still to come for a request that Python has.
pub fn isOpen(connection: *const Connection) bool {
    return !connection.decoder.isDone() and
        (connection.state == .handed_over or connection.state == .answering_early);
}

/// Whether Python waits for bytes that the client has not sent.
pub fn isWanted(connection: *const Connection) bool {
    return isOpen(connection) and connection.credit > 0 and
        connection.bodies_out.load(.monotonic) < events.bodies_out_max;
}

/// Bytes to ask for. A body by length never pulls the next request into our memory before its time.
pub fn receiveLimit(connection: *const Connection, room: usize) usize {
    if (!isOpen(connection)) return room;
    if (connection.decoder.state == .length) {
        return @intCast(@min(room, connection.decoder.remaining, connection.credit));
    }
    // Chunk headers come on top of the credit; what is too much waits in the buffer.
    return @intCast(@min(room, connection.credit +| 64));
}

/// Turns buffered input into BODY events as far as Python's credit goes.
pub fn deliver(worker: *Worker, connection: *Connection) void {
    while (connection.request != 0 and !connection.last_body_sent) {
        // That a stream's body is over may be all that is left to say, and nobody would come back for it.
        const is_over = connection.decoder.isDone();
        if (!is_over and connection.bodies_out.load(.seq_cst) >= events.bodies_out_max) return;
        const capacity: usize = @intCast(@min(
            connection.credit,
            connection.input.length(),
            types.body_chunk_bytes_max,
        ));
        var builder = events.BodyBuilder.begin(connection, capacity) orelse return worker.close(connection);
        while (connection.input.length() > 0) {
            const room = capacity - builder.length;
            const step = connection.decoder.next(connection.input.slice(), room) catch {
                builder.drop();
                return refuse(worker, connection);
            };
            if (step.consumed == 0) break;
            builder.append(step.data);
            connection.input.skip(step.consumed);
        }
        connection.credit -= builder.length;
        const is_last = connection.decoder.isDone();
        if (builder.length == 0 and !is_last) return builder.drop();
        connection.last_body_sent = is_last;
        if (is_last) connection.move(.body_end);
        const count = builder.length;
        builder.push(worker, is_last);
        if (connection.parent != null) stream.credit(connection, count);
    }
}

/// The body is malformed: whoever reads it must not take it for whole.
fn refuse(worker: *Worker, connection: *Connection) void {
    if (connection.isAnswering()) return worker.close(connection);
    events.endRequest(worker, connection, -1);
    hit.refuse(worker, connection, 400);
}

/// Whether all that is missing has arrived, so that the next request can be found.
pub fn hasArrived(connection: *const Connection) bool {
    var decoder = connection.decoder;
    var rest: []const u8 = connection.input.slice();
    return takeRest(&decoder, &rest);
}

/// The answer is over: takes away what has arrived; true when no byte of the body is missing.
pub fn drop(connection: *Connection) bool {
    var rest: []const u8 = connection.input.slice();
    const is_whole = takeRest(&connection.decoder, &rest);
    connection.input.skip(connection.input.length() - if (is_whole) rest.len else 0);
    connection.decoder = .{};
    return is_whole;
}

fn takeRest(decoder: anytype, rest: *[]const u8) bool {
    while (!decoder.isDone() and rest.len > 0) {
        const step = decoder.next(rest.*, std.math.maxInt(u64)) catch return false;
        if (step.consumed == 0) return false;
        rest.* = rest.*[step.consumed..];
    }
    return decoder.isDone();
}

/// Whether a body can still become whole although the client has shut its side.
pub fn mayEnd(connection: *const Connection) bool {
    const present = connection.input.length() + sys.unreadBytes(connection.fd);
    return present >= connection.decoder.leastRest();
}
