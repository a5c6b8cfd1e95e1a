//! Answers on their way out by a stream of HTTP/2 or HTTP/3: the twin of output.zig.
//!
//! Owns: an answer's head as a field list, and its body when the session can send. Never: frames, packets, windows;
//! the session has those. Nothing here sends.

const account = @import("../proxy/accounting.zig");
const events = @import("../proxy/events.zig");
const source_of = @import("../proxy/body_source.zig");
const fields_of = @import("../http/header_list.zig");
const session_of = @import("session.zig");
const ending = @import("teardown.zig");
const pace = @import("min_data_rate.zig");
const tunnel = @import("tunnel.zig");
const Stream = @import("session.zig").Stream;
const Worker = @import("worker.zig").Worker;

/// Whatever has happened to a stream, this is what its session hears of it.
pub fn proceed(worker: *Worker, stream: *Stream) void {
    worker.followers.remove(stream.exchange);
    const parent = stream.parent.?;
    account.recordBatch(&worker.turn);
    if (!stream.has_head) {
        if (stream.link.is_broken or !sendHeads(worker, stream)) {
            // What is there of its head must not reach the next client.
            worker.turn.out_length = 0;
            return ending.abandonStream(worker, stream);
        }
        if (!stream.isOpen()) return;
    }
    if (stream.has_head) {
        if (!stream.link.is_blocked) {
            // The turn may end before its bytes are asked for.
            stream.exchange.source.pin(worker.turn.slab);
            pace.block(worker, &stream.link, false);
        }
        parent.operations.wake(parent, stream);
    } else settle(worker, stream);
}

/// Gives the heads that were written to the session; what stands behind the final one is the body's begin.
fn sendHeads(worker: *Worker, stream: *Stream) bool {
    const parent = stream.parent.?;
    const is_kept = stream.link.pending.slice().len > 0;
    if (is_kept) worker.turn.spill(&stream.link);
    const text = if (is_kept) stream.link.pending.buffer[stream.link.pending.at..] else worker.turn.written();
    worker.turn.out_length = 0;
    var at: usize = 0;
    while (at < text.len and !stream.has_head) {
        const head = fields_of.readResponse(text[at..], &worker.pairs) orelse return false;
        at += head.length;
        stream.has_head = head.status >= 200;
        const is_end = stream.has_head and stream.exchange.source.kind == .none and stream.exchange.tunnel == null and at == text.len;
        parent.operations.respond(parent, stream, head.status, head.pairs, is_end);
        if (is_end) {
            ending.finishStream(worker, stream);
            return true;
        }
    }
    if (!is_kept) return stream.link.pending.append(text[at..]);
    stream.link.pending.skip(at);
    return true;
}

/// Copies the next bytes of the answer's body.
pub fn pull(stream: *Stream, out: []u8) session_of.Pulled {
    const worker = stream.parent.?.worker;
    const exchange = stream.exchange;
    if (exchange.tunnel != null) return tunnel.pull(worker, stream, out);
    worker.followers.remove(exchange);
    var count: usize = 0;
    const state: source_of.State = while (count < out.len) {
        var vectors = source_of.Vectors{};
        vectors.add(stream.link.pending.slice());
        const state = if (exchange.source.kind == .none) .finished else exchange.source.gather(worker.turn.slab, &vectors, out.len - count);
        if (vectors.count == 0) {
            if (state != .starved) break state;
            if (exchange.source.isFollowing() and !worker.followers.park(worker.turn.slab, exchange)) continue;
            break state;
        }
        count += take(worker, stream, &vectors, out[count..]);
    } else if (isOver(stream)) .finished else .more;
    stream.parent.?.moved += count;
    if (exchange.source.takeWritable() and !events.pushWritable(&worker.turn, exchange)) return fail(stream);
    switch (state) {
        // What came before is sent first.
        .failed => if (count == 0) return fail(stream),
        .finished => {
            ending.finishStream(worker, stream);
            return .{ .last = count };
        },
        .starved => if (count == 0) {
            stream.link.is_blocked = false;
            exchange.source.pin(worker.turn.slab);
            settle(worker, stream);
            return .waiting;
        },
        .more => {},
    }
    if (worker.options.client_bytes_per_s_min == 0) pace.begin(worker, &stream.link, worker.options.send_timeout_ms);
    return .{ .bytes = count };
}

/// Copies what was gathered as far as it fits, and takes it off the stream.
fn take(worker: *Worker, stream: *Stream, vectors: *const source_of.Vectors, out: []u8) usize {
    var count: usize = 0;
    for (vectors.items[0..vectors.count]) |vector| {
        const part = vector.base[0..@min(vector.length, out.len - count)];
        @memcpy(out[count..][0..part.len], part);
        count += part.len;
    }
    const waiting = @min(stream.link.pending.slice().len, count);
    stream.link.pending.skip(waiting);
    if (count > waiting) stream.exchange.source.advance(worker.turn.slab, count - waiting);
    return count;
}

/// Whether the end is known behind the last byte, so that it can be told with it.
fn isOver(stream: *const Stream) bool {
    const source = &stream.exchange.source;
    if (stream.link.pending.slice().len > 0) return false;
    return switch (source.kind) {
        .none => true,
        .object => source.position == source.end,
        .stream => source.is_finished and source.first == null,
    };
}

fn fail(stream: *Stream) session_of.Pulled {
    ending.leaveStream(stream);
    return .failed;
}

/// Ownership of leftover input, and whose time runs.
pub fn settle(worker: *Worker, stream: *Stream) void {
    if (!worker.buffers.keepRest(&stream.link.input)) return ending.abandonStream(worker, stream);
    if (!stream.link.is_blocked) pace.awaitBody(worker, stream.exchange);
}
