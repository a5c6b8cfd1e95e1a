//! Send path for HTTP/2 and HTTP/3 streams, the counterpart of output.zig.
//!
//! It converts response heads to header lists and supplies body bytes on demand. The session does
//! the framing, flow control and sending.

const request_logging = @import("../proxy/request_logging.zig");
const request_events = @import("../proxy/request_events.zig");
const body_source = @import("../proxy/body_source.zig");
const header_list_conversion = @import("../http/header_list_conversion.zig");
const multiplexed_session = @import("multiplexed_session.zig");
const teardown = @import("teardown.zig");
const min_data_rate = @import("min_data_rate.zig");
const tunnel = @import("tunnel.zig");
const Stream = @import("multiplexed_session.zig").Stream;
const Worker = @import("thread_state.zig").Worker;

/// Advance a stream after any event: submit new response headers, and wake its session if a body
/// follows.
pub fn proceed(worker: *Worker, stream: *Stream) void {
    worker.followers.remove(stream.exchange);
    const parent = stream.parent.?;
    request_logging.recordBatch(&worker.loop);
    if (!stream.has_head) {
        if (stream.link.is_broken or !sendHeads(worker, stream)) {
            // A partial response head must not leak to the next client.
            worker.loop.out_length = 0;
            return teardown.resetStream(worker, stream);
        }
        if (!stream.isOpen()) return;
    }
    if (stream.has_head) {
        if (!stream.link.is_blocked) {
            // The body may not be pulled until a later event loop iteration.
            stream.exchange.source.pin(worker.loop.slab);
            min_data_rate.block(worker, &stream.link, false);
        }
        parent.operations.wake(parent, stream);
    } else {
        settle(worker, stream);
    }
}

/// Submit the buffered response heads to the session. Bytes after the final head start the body.
fn sendHeads(worker: *Worker, stream: *Stream) bool {
    const parent = stream.parent.?;
    const is_kept = stream.link.pending.slice().len > 0;
    if (is_kept) worker.loop.spill(&stream.link);
    const text = if (is_kept)
        stream.link.pending.buffer[stream.link.pending.at..]
    else
        worker.loop.written();
    worker.loop.out_length = 0;
    var at: usize = 0;
    while (at < text.len and !stream.has_head) {
        const head = header_list_conversion.readResponse(text[at..], &worker.pairs) orelse {
            return false;
        };
        // Any 2xx opens a WebSocket (RFC 8441 section 5), even the fixed response of a rule.
        if (stream.is_upgrade and head.status / 100 == 2 and stream.exchange.tunnel == null) {
            return false;
        }
        at += head.length;
        stream.has_head = head.status >= 200;
        const is_end = stream.has_head and
            stream.exchange.source.kind == .none and
            stream.exchange.tunnel == null and
            at == text.len;
        parent.operations.respond(parent, stream, head.status, head.pairs, is_end);
        if (is_end) {
            teardown.finishStream(worker, stream);
            return true;
        }
    }
    if (!is_kept) return stream.link.pending.append(stream.link.memory, text[at..]);
    stream.link.pending.skip(at);
    return true;
}

/// Copy the next bytes of the response body into `out`.
pub fn pull(stream: *Stream, out: []u8) multiplexed_session.PullResult {
    const worker = stream.parent.?.worker;
    const exchange = stream.exchange;
    if (exchange.tunnel != null) return tunnel.pull(worker, stream, out);
    worker.followers.remove(exchange);
    var count: usize = 0;
    const state: body_source.State = while (count < out.len) {
        var vectors = body_source.Vectors{};
        vectors.add(stream.link.pending.slice());
        const state = if (exchange.source.kind == .none)
            .finished
        else
            exchange.source.gather(worker.loop.slab, &vectors, out.len - count);
        if (vectors.count == 0) {
            if (state != .starved) break state;
            if (exchange.source.isAwaitingData() and
                !worker.followers.park(worker.loop.slab, exchange))
            {
                continue;
            }
            break state;
        }
        count += take(worker, stream, &vectors, out[count..]);
    } else if (isOver(stream)) .finished else .more;
    stream.parent.?.moved += count;
    if (!request_events.requestBodyBytes(&worker.loop, exchange)) return fail(stream);
    switch (state) {
        // Send the bytes copied so far before failing.
        .failed => if (count == 0) return fail(stream),
        .finished => {
            teardown.finishStream(worker, stream);
            return .{ .last = count };
        },
        .starved => if (count == 0) {
            stream.link.is_blocked = false;
            exchange.source.pin(worker.loop.slab);
            settle(worker, stream);
            return .waiting;
        },
        .more => {},
    }
    if (worker.options.client_bytes_per_s_min == 0) {
        min_data_rate.begin(worker, &stream.link, worker.options.send_timeout_ms);
    }
    return .{ .bytes = count };
}

/// Copy as much of `vectors` as fits into `out`, and consume it from the stream.
fn take(worker: *Worker, stream: *Stream, vectors: *const body_source.Vectors, out: []u8) usize {
    var count: usize = 0;
    for (vectors.items[0..vectors.count]) |vector| {
        const part = vector.base[0..@min(vector.len, out.len - count)];
        @memcpy(out[count..][0..part.len], part);
        count += part.len;
    }
    const waiting = @min(stream.link.pending.slice().len, count);
    stream.link.pending.skip(waiting);
    if (count > waiting) stream.exchange.source.advance(worker.loop.slab, count - waiting);
    return count;
}

/// Whether the body is known to be exhausted, so that the last frame can also end the stream.
fn isOver(stream: *const Stream) bool {
    const source = &stream.exchange.source;
    if (stream.link.pending.slice().len > 0) return false;
    return switch (source.kind) {
        .none => true,
        .object => source.position == source.end and !source.hasMoreSlices(),
        .stream => source.is_finished and source.first == null,
    };
}

fn fail(stream: *Stream) multiplexed_session.PullResult {
    teardown.cancelStream(stream);
    return .failed;
}

/// Prepare a stream to wait: save leftover input and set its deadline.
pub fn settle(worker: *Worker, stream: *Stream) void {
    if (!worker.buffers.saveLeftover(&stream.link)) {
        return teardown.resetStream(worker, stream);
    }
    if (!stream.link.is_blocked) min_data_rate.awaitBody(worker, stream.exchange);
}
