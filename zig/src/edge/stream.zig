//! One request of a session that carries many: a record of the connection table with a parent instead of a socket.
//!
//! Owns: everything between a protocol with streams (HTTP/2, HTTP/3) and the code that answers requests, which sees
//! such a record as it sees an HTTP/1.1 connection: the request's head and body on their way in, the answer's head as a
//! field list, its body when the session can send. Never: frames, packets, windows; the session has those.
//!
//! Nothing here sends. What a turn has to say leaves in `flush`, once for each session, at the turn's end.

const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const body = @import("body.zig");
const client = @import("../answers/client.zig");
const events = @import("../answers/events.zig");
const input = @import("input.zig");
const opening = @import("opening.zig");
const output = @import("output.zig");
const pace = @import("pace.zig");
const source_of = @import("../answers/source.zig");
const tunnel = @import("tunnel.zig");
const fields_of = @import("../http/fields.zig");
const request_of = @import("../http/request.zig");
const visit = @import("../answers/visit.zig");
const Worker = @import("worker.zig").Worker;
const Connection = @import("connection.zig").Connection;
const Pair = fields_of.Pair;

/// Body bytes of a request that may arrive before anybody reads them, and while somebody does. What arrived and was
/// not credited takes memory. The window of the connection opens on arrival: an upload that nobody takes any further
/// stops itself, and no other one beside it.
pub const window_bytes = 65535;
pub const reading_window_bytes = 1 << 19;
/// Uploads of a thread that have the large one, 64 MiB in all; the others are slower over a long way.
const wide_max = 128;

/// As the access log counts them: 0 and 1 are HTTP/1.0 and HTTP/1.1.
pub const Protocol = enum(u8) { http2 = 2, http3 = 3 };
pub const Reset = enum { internal, refused, cancelled };

/// What a session does for one of its streams. Each may be called from inside of the session's own callbacks.
pub const Operations = struct {
    /// A head, interim (1xx) or final; the first pair is `:status`. All bytes are gone when this returns.
    /// `is_end`: no body follows, and the record is gone too.
    respond: *const fn (*Parent, *Connection, status: u16, pairs: []const Pair, is_end: bool) void,
    /// `pull` has something to give.
    wake: *const fn (*Parent, *Connection) void,
    /// The engine gives the stream up; the record is gone when this returns.
    reset: *const fn (*Parent, *Connection, Reset) void,
    /// So many more bytes of the request's body may come.
    credit: *const fn (*Parent, *Connection, usize) void,
    /// From now on `reading_window_bytes` may be under way.
    widen: *const fn (*Parent, *Connection) void,
    /// The turn ends, and `due` was called in it.
    flush: *const fn (*Parent) void,
};

/// The part of a session that streams know.
pub const Parent = struct {
    operations: *const Operations,
    worker: *Worker,
    protocol: Protocol,
    peer: client.Address,
    peer_port: u16,
    client_hash: u64,
    client_kind: visit.Client = .unknown,
    scheme: request_of.Scheme = .https,
    is_beside_http3: bool = false,
    streams: ?*Connection = null,
    stream_count: u32 = 0,
    /// Body bytes of all streams, in both directions; see edge/pace.zig.
    moved: u64 = 0,
    is_due: bool = false,
    next_due: ?*Parent = null,
};

pub fn due(parent: *Parent) void {
    if (parent.is_due) return;
    parent.is_due = true;
    parent.next_due = parent.worker.due;
    parent.worker.due = parent;
}

/// Before a session is freed.
pub fn undue(parent: *Parent) void {
    if (!parent.is_due) return;
    parent.is_due = false;
    var link = &parent.worker.due;
    while (link.*) |one| : (link = &one.next_due) if (one == parent) {
        link.* = parent.next_due;
        return;
    };
}

/// The end of a turn. What a session sends may end fills that others follow, so there can be more than one round.
pub fn flushAll(worker: *Worker) void {
    while (worker.due) |parent| {
        worker.due = parent.next_due;
        parent.is_due = false;
        parent.operations.flush(parent);
    }
}

// ---------------------------------------------------------------- requests

/// A record for a stream; null: there is no room.
pub fn open(parent: *Parent, id: i64) ?*Connection {
    const worker = parent.worker;
    const is_full = worker.stream_count >= worker.streams_max;
    if (is_full and !worker.stream_share.takeFor(worker, parent.peer.network())) return null;
    const stream = worker.table.take() orelse return null;
    stream.parent = parent;
    stream.stream_id = id;
    stream.is_fresh = false;
    stream.peer = parent.peer;
    stream.peer_port = parent.peer_port;
    stream.peer_scheme = parent.scheme;
    stream.is_beside_http3 = parent.is_beside_http3;
    stream.client = parent.peer;
    stream.client_hash = parent.client_hash;
    stream.client_kind = parent.client_kind;
    stream.next_sibling = parent.streams;
    if (parent.streams) |first| first.previous_sibling = stream;
    parent.streams = stream;
    parent.stream_count += 1;
    worker.stream_count += 1;
    return stream;
}

/// Bytes of the request's body, as many as the session's window allows.
pub fn takeBody(stream: *Connection, bytes: []const u8) void {
    const parent = stream.parent.?;
    const worker = parent.worker;
    parent.moved += bytes.len;
    stream.uncredited += @intCast(bytes.len);
    if (opening.isHeld(stream)) {
        opening.resumeHeld(stream, false);
        if (!stream.isOpen()) return;
    }
    if (stream.tunnel != null) return tunnel.feed(worker, stream, bytes);
    if (!body.isOpen(stream)) return credit(stream, bytes.len);
    const in = &stream.input;
    if (in.length() == 0) {
        if (in.is_owned) worker.buffers.give(in.buffer);
        // Only read from, and copied below if anything is left.
        in.* = .{ .buffer = @constCast(bytes), .end = @intCast(bytes.len) };
    } else if (!appendInput(worker, in, bytes)) return worker.close(stream);
    body.deliver(worker, stream);
    if (stream.isOpen()) settle(worker, stream);
}

fn appendInput(worker: *Worker, in: anytype, bytes: []const u8) bool {
    const held = in.length();
    if (in.buffer.len - in.end < bytes.len) {
        const least: usize = if (held + bytes.len <= worker.buffers.large_bytes) 0 else reading_window_bytes;
        const larger = worker.buffers.take(@max(held + bytes.len, least)) orelse return false;
        @memcpy(larger[0..held], in.slice());
        worker.buffers.give(in.buffer);
        in.* = .{ .buffer = larger, .end = @intCast(held), .is_owned = true };
    }
    @memcpy(in.buffer[in.end..][0..bytes.len], bytes);
    in.end += @intCast(bytes.len);
    return true;
}

/// So many bytes of the body were taken: the client may send as many more.
pub fn credit(stream: *Connection, count: usize) void {
    const parent = stream.parent.?;
    stream.uncredited -= @intCast(count);
    if (count == 0) return;
    const worker = parent.worker;
    if (!stream.is_wide and body.isOpen(stream) and worker.wide_count < wide_max) {
        // Somebody reads: from now on a long way to the client does not slow its upload down.
        stream.is_wide = true;
        worker.wide_count += 1;
        parent.operations.widen(parent, stream);
    }
    parent.operations.credit(parent, stream, count);
    due(parent);
}

/// The request's body is whole.
pub fn endBody(stream: *Connection) void {
    const worker = stream.parent.?.worker;
    if (opening.isHeld(stream)) return opening.resumeHeld(stream, true);
    if (stream.tunnel != null) return tunnel.endInput(worker, stream);
    if (!body.isOpen(stream)) return;
    stream.decoder = .initLength(stream.input.length());
    body.deliver(worker, stream);
    if (stream.isOpen()) settle(worker, stream);
}

/// The client has reset the stream, or the session is over.
pub fn leave(stream: *Connection) void {
    release(stream.parent.?.worker, stream, -1);
}

// ---------------------------------------------------------------- answers

/// Whatever has happened to a stream, this is what its session hears of it: the twin of `output.proceed`.
pub fn proceed(worker: *Worker, stream: *Connection) void {
    worker.followers.remove(stream);
    const parent = stream.parent.?;
    output.recordBatch(worker);
    if (!stream.has_head) {
        if (stream.is_broken or !sendHeads(worker, stream)) {
            // What is there of its head must not reach the next client.
            worker.out_length = 0;
            return worker.close(stream);
        }
        if (!stream.isOpen()) return;
    }
    if (stream.has_head) {
        if (!stream.is_blocked) {
            // The turn may end before its bytes are asked for.
            stream.source.pin(worker.slab);
            pace.block(worker, stream, false);
        }
        parent.operations.wake(parent, stream);
    } else settle(worker, stream);
}

/// Gives the heads that were written to the session; what stands behind the final one is the body's begin.
fn sendHeads(worker: *Worker, stream: *Connection) bool {
    const parent = stream.parent.?;
    const is_kept = stream.pending.slice().len > 0;
    if (is_kept) output.hold(worker, stream);
    const text = if (is_kept) stream.pending.buffer[stream.pending.at..] else worker.out[0..worker.out_length];
    worker.out_length = 0;
    var at: usize = 0;
    while (at < text.len and !stream.has_head) {
        const head = fields_of.readResponse(text[at..], &worker.pairs) orelse return false;
        at += head.length;
        stream.has_head = head.status >= 200;
        const is_end = stream.has_head and stream.source.kind == .none and stream.tunnel == null and at == text.len;
        parent.operations.respond(parent, stream, head.status, head.pairs, is_end);
        if (is_end) {
            finish(worker, stream);
            return true;
        }
    }
    if (!is_kept) return stream.pending.append(text[at..]);
    stream.pending.at += at;
    if (stream.pending.slice().len == 0) stream.pending.deinit();
    return true;
}

pub const Pulled = union(enum) {
    /// Bytes were copied, and more may follow.
    bytes: usize,
    /// The body is over behind these bytes, and the record is gone.
    last: usize,
    /// Nothing for now; `wake` follows.
    waiting,
    /// The rest of the body will never come; the record is gone.
    failed,
};

/// Copies the next bytes of the answer's body.
pub fn pull(stream: *Connection, out: []u8) Pulled {
    const worker = stream.parent.?.worker;
    if (stream.tunnel != null) return tunnel.pull(worker, stream, out);
    worker.followers.remove(stream);
    var count: usize = 0;
    const state: source_of.State = while (count < out.len) {
        var vectors = source_of.Vectors{};
        vectors.add(stream.pending.slice());
        const state = if (stream.source.kind == .none) .finished else stream.source.gather(worker.slab, &vectors, out.len - count);
        if (vectors.count == 0) {
            if (state != .starved) break state;
            if (stream.source.isFollowing() and !worker.followers.park(stream)) continue;
            break state;
        }
        count += take(worker, stream, &vectors, out[count..]);
    } else if (isOver(stream)) .finished else .more;
    stream.parent.?.moved += count;
    if (stream.source.takeWritable() and !events.pushWritable(worker, stream)) return fail(worker, stream);
    switch (state) {
        // What came before is sent first.
        .failed => if (count == 0) return fail(worker, stream),
        .finished => {
            finish(worker, stream);
            return .{ .last = count };
        },
        .starved => if (count == 0) {
            stream.is_blocked = false;
            stream.source.pin(worker.slab);
            settle(worker, stream);
            return .waiting;
        },
        .more => {},
    }
    if (worker.engine.options.client_bytes_per_s_min == 0) pace.begin(worker, stream, worker.engine.options.send_timeout_ms);
    return .{ .bytes = count };
}

/// Copies what was gathered as far as it fits, and takes it off the stream.
fn take(worker: *Worker, stream: *Connection, vectors: *const source_of.Vectors, out: []u8) usize {
    var count: usize = 0;
    for (vectors.items[0..vectors.count]) |vector| {
        const part = vector.base[0..@min(vector.length, out.len - count)];
        @memcpy(out[count..][0..part.len], part);
        count += part.len;
    }
    const waiting = @min(stream.pending.slice().len, count);
    stream.pending.at += waiting;
    if (stream.pending.slice().len == 0) stream.pending.deinit();
    if (count > waiting) stream.source.advance(worker.slab, count - waiting);
    return count;
}

/// Whether the end is known behind the last byte, so that it can be told with it.
fn isOver(stream: *const Connection) bool {
    const source = &stream.source;
    if (stream.pending.slice().len > 0) return false;
    return switch (source.kind) {
        .none => true,
        .object => source.position == source.end,
        .stream => source.is_finished and source.first == null,
    };
}

fn fail(worker: *Worker, stream: *Connection) Pulled {
    release(worker, stream, -1);
    return .failed;
}

pub fn finish(worker: *Worker, stream: *Connection) void {
    if (stream.isAnswering() and stream.tunnel == null) {
        stream.access.body_bytes = stream.source.sent;
        worker.now_us = sys.steadyMicroseconds();
        output.recordAccess(worker, &stream.access, stream.started_us, stream.is_native, !stream.is_native);
    }
    release(worker, stream, 0);
}

/// The engine gives the request up: `worker.close` for a stream.
pub fn abandon(worker: *Worker, stream: *Connection) void {
    const parent = stream.parent.?;
    parent.operations.reset(parent, stream, .internal);
    release(worker, stream, -1);
}

/// `status`: of the request's last event.
fn release(worker: *Worker, stream: *Connection, status: i16) void {
    const parent = stream.parent.?;
    worker.followers.remove(stream);
    tunnel.release(worker, stream);
    events.endRequest(worker, stream, status);
    stream.source.release(worker.slab);
    stream.pending.deinit();
    worker.wide_count -= @intFromBool(stream.is_wide);
    if (stream.input.is_owned) worker.buffers.give(stream.input.buffer);
    if (stream.next_sibling) |next| next.previous_sibling = stream.previous_sibling;
    if (stream.previous_sibling) |previous| {
        previous.next_sibling = stream.next_sibling;
    } else parent.streams = stream.next_sibling;
    parent.stream_count -= 1;
    worker.stream_count -= 1;
    worker.table.give(stream);
}

/// Whose time runs: nobody's, or the client's that has a body to send.
fn settle(worker: *Worker, stream: *Connection) void {
    if (!input.keepRest(worker, stream)) return worker.close(stream);
    if (stream.is_blocked) return;
    const options = &worker.engine.options;
    const is_waiting = body.isWanted(stream);
    if (!is_waiting) stream.deadline_ms = 0;
    const is_new = !stream.is_body_timed or options.client_bytes_per_s_min == 0;
    if (is_waiting and is_new) pace.begin(worker, stream, options.body_timeout_ms);
    stream.is_body_timed = is_waiting;
}
