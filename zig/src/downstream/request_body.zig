//! Streams request bodies to a miss (fetch/body_forwarding.zig) or to Python, under credit-based
//! flow control.
//!
//! Body framing is decoded in http/body_decoder.zig. A response does not end its request: an origin
//! may respond while it is still reading, so both directions run concurrently, each with its own
//! backpressure.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const request_events = @import("../proxy/request_events.zig");
const proxy_exchange = @import("../proxy/exchange.zig");
const synthetic = @import("../proxy/synthetic.zig");
const stream_output = @import("stream_output.zig");
const teardown = @import("teardown.zig");
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Socket = @import("socket.zig").Socket;
const Stream = @import("multiplexed_session.zig").Stream;
const Worker = @import("thread_state.zig").Worker;

/// Return how many bytes to read next. With Content-Length, reads never extend into the next
/// request.
pub fn receiveLimit(exchange: *const Exchange, space: usize) usize {
    if (!exchange.isBodyOpen()) return space;
    if (exchange.decoder.state == .length) {
        return @intCast(@min(space, exchange.decoder.remaining, exchange.credit));
    }
    // Allow extra bytes for chunk headers. Any excess stays in the buffer.
    return @intCast(@min(space, exchange.credit +| 64));
}

/// Convert buffered input into BODY events, up to the credit that their reader has granted.
pub fn deliver(worker: *Worker, exchange: *Exchange) void {
    while (exchange.request != 0 and exchange.body_flow != .delivered) {
        // Always deliver a bare end of body, because nothing would trigger a retry.
        const is_over = exchange.decoder.isDone();
        if (!is_over and exchange.seen.bodies_out.load(.seq_cst) >= proxy_exchange.bodies_out_max) {
            return;
        }
        const capacity: usize = @intCast(@min(
            exchange.credit,
            exchange.link.input.length(),
            abi_types.body_chunk_bytes_max,
        ));
        var builder = request_events.BodyBuilder.begin(&worker.loop, exchange, capacity) orelse {
            return teardown.close(worker, exchange.link);
        };
        while (exchange.link.input.length() > 0) {
            const space = capacity - builder.length;
            const step = exchange.decoder.next(exchange.link.input.slice(), space) catch {
                builder.drop();
                return reject(worker, exchange, .malformed);
            };
            if (step.consumed == 0) break;
            builder.append(step.data);
            exchange.link.input.skip(step.consumed);
        }
        if (exchange.exceedsBodyLimit(builder.length)) {
            builder.drop();
            return reject(worker, exchange, .too_large);
        }
        exchange.credit -= builder.length;
        exchange.request_body_bytes += builder.length;
        const is_last = exchange.decoder.isDone();
        if (builder.length == 0 and !is_last) return builder.drop();
        if (is_last) {
            exchange.body_flow = .delivered;
            exchange.move(.body_end);
        }
        const count = builder.length;
        builder.push(&worker.loop, is_last);
        if (Stream.of(exchange.link)) |stream| stream.credit(count);
    }
}

/// Fail a request whose body is malformed or too large, so that its reader cannot mistake it for
/// complete.
fn reject(worker: *Worker, exchange: *Exchange, cause: enum { malformed, too_large }) void {
    if (exchange.isResponding()) return teardown.close(worker, exchange.link);
    if (cause == .malformed) {
        request_events.endRequest(&worker.loop, exchange, -1);
        synthetic.reject(&worker.loop, exchange, 400);
    } else {
        synthetic.rejectBody(&worker.loop, exchange);
    }
    if (Stream.of(exchange.link)) |stream| stream_output.proceed(worker, stream);
}

/// Whether the rest of the request body is buffered, so that the next request can be located.
pub fn hasArrived(exchange: *const Exchange) bool {
    var decoder = exchange.decoder;
    var rest: []const u8 = exchange.link.input.slice();
    return consumeRest(&decoder, &rest);
}

/// Discard the buffered request body after the response has ended. Returns whether it was complete.
pub fn drop(exchange: *Exchange) bool {
    var rest: []const u8 = exchange.link.input.slice();
    const is_complete = consumeRest(&exchange.decoder, &rest);
    exchange.link.input.skip(exchange.link.input.length() - if (is_complete) rest.len else 0);
    exchange.decoder = .{};
    return is_complete;
}

fn consumeRest(decoder: anytype, rest: *[]const u8) bool {
    while (!decoder.isDone() and rest.len > 0) {
        const step = decoder.next(rest.*, std.math.maxInt(u64)) catch return false;
        if (step.consumed == 0) return false;
        rest.* = rest.*[step.consumed..];
    }
    return decoder.isDone();
}

/// Whether the buffered and unread bytes of a half-closed socket could complete the request body.
pub fn mayEnd(socket: *const Socket) bool {
    const present = socket.link.input.length() + sys.unreadBytes(socket.descriptor.fd);
    return present >= socket.exchange.?.decoder.remainingMin();
}
