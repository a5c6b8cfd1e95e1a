//! The body of a request on its way to Python, before its answer begins and while it streams.
//!
//! Owns: how much of a body is read and when, and what becomes of the rest when the answer is over. Never:
//! where a body ends (http/body.zig). An answer does not end its request: an origin may answer while it
//! still reads, so both directions go on side by side, each at the pace of who takes its bytes.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/events.zig");
const exchange_of = @import("../proxy/exchange.zig");
const hit = @import("../proxy/hit.zig");
const ending = @import("teardown.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Socket = @import("socket.zig").Socket;
const Stream = @import("session.zig").Stream;
const Worker = @import("worker.zig").Worker;

/// Bytes to ask for. A body by length never pulls the next request into our memory before its time.
pub fn receiveLimit(exchange: *const Exchange, room: usize) usize {
    if (!exchange.isBodyOpen()) return room;
    if (exchange.decoder.state == .length) {
        return @intCast(@min(room, exchange.decoder.remaining, exchange.credit));
    }
    // Chunk headers come on top of the credit; what is too much waits in the buffer.
    return @intCast(@min(room, exchange.credit +| 64));
}

/// Turns buffered input into BODY events as far as Python's credit goes.
pub fn deliver(worker: *Worker, exchange: *Exchange) void {
    while (exchange.request != 0 and exchange.upload != .delivered) {
        // That a stream's body is over may be all that is left to say, and nobody would come back for it.
        const is_over = exchange.decoder.isDone();
        if (!is_over and exchange.seen.bodies_out.load(.seq_cst) >= exchange_of.bodies_out_max) return;
        const capacity: usize = @intCast(@min(
            exchange.credit,
            exchange.link.input.length(),
            types.body_chunk_bytes_max,
        ));
        var builder = events.BodyBuilder.begin(exchange, capacity) orelse return ending.close(worker, exchange.link);
        while (exchange.link.input.length() > 0) {
            const room = capacity - builder.length;
            const step = exchange.decoder.next(exchange.link.input.slice(), room) catch {
                builder.drop();
                return refuse(worker, exchange);
            };
            if (step.consumed == 0) break;
            builder.append(step.data);
            exchange.link.input.skip(step.consumed);
        }
        exchange.credit -= builder.length;
        exchange.uploaded_bytes += builder.length;
        const is_last = exchange.decoder.isDone();
        if (builder.length == 0 and !is_last) return builder.drop();
        if (is_last) {
            exchange.upload = .delivered;
            exchange.move(.body_end);
        }
        const count = builder.length;
        builder.push(&worker.turn, is_last);
        if (Stream.of(exchange.link)) |stream| stream.credit(count);
    }
}

/// The body is malformed: whoever reads it must not take it for whole.
fn refuse(worker: *Worker, exchange: *Exchange) void {
    if (exchange.isAnswering()) return ending.close(worker, exchange.link);
    events.endRequest(&worker.turn, exchange, -1);
    hit.refuse(&worker.turn, exchange, 400);
}

/// Whether all that is missing has arrived, so that the next request can be found.
pub fn hasArrived(exchange: *const Exchange) bool {
    var decoder = exchange.decoder;
    var rest: []const u8 = exchange.link.input.slice();
    return takeRest(&decoder, &rest);
}

/// The answer is over: takes away what has arrived; true when no byte of the body is missing.
pub fn drop(exchange: *Exchange) bool {
    var rest: []const u8 = exchange.link.input.slice();
    const is_whole = takeRest(&exchange.decoder, &rest);
    exchange.link.input.skip(exchange.link.input.length() - if (is_whole) rest.len else 0);
    exchange.decoder = .{};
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
pub fn mayEnd(socket: *const Socket) bool {
    const present = socket.link.input.length() + sys.unreadBytes(socket.descriptor.fd);
    return present >= socket.exchange.?.decoder.leastRest();
}
