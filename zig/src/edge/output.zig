//! From answers to the socket: the corked batch, partial writes, bodies, what comes after.
//!
//! Owns: every send, the order of bytes on a connection, the end of an answer. Never: what the answers
//! say. At most one send for a batch of pipelined answers; no probing for EAGAIN: a short write says it.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const source_of = @import("../answers/source.zig");
const worker_of = @import("worker.zig");
const events = @import("../answers/events.zig");
const input = @import("input.zig");
const body = @import("body.zig");
const pace = @import("pace.zig");
const stream = @import("stream.zig");
const Worker = worker_of.Worker;
const Connection = @import("connection.zig").Connection;

/// Bytes one connection may send in one turn before the others get theirs.
pub const turn_bytes_max = 2 << 20;
const send_bytes_max = 1 << 20;
/// Pipelined bytes kept while a request is in work; beyond, the socket is left unread.
const follow_up_bytes_max = 16384;

pub const Progress = enum { done, blocked, starved, dead };

/// Room for `count` bytes at the end of the thread's output, which belongs to this connection.
pub fn reserve(worker: *Worker, connection: *Connection, count: usize) []u8 {
    if (worker.out.len - worker.out_length < count) spill(worker, connection);
    return worker.out[worker.out_length..];
}

pub fn commit(worker: *Worker, count: usize) void {
    worker.out_length += count;
}

pub fn emit(worker: *Worker, connection: *Connection, bytes: []const u8) void {
    @memcpy(reserve(worker, connection, bytes.len)[0..bytes.len], bytes);
    commit(worker, bytes.len);
}

/// Moves the thread's output to the connection, behind what waits there.
fn spill(worker: *Worker, connection: *Connection) void {
    if (!connection.pending.append(worker.out[0..worker.out_length])) connection.is_broken = true;
    worker.out_length = 0;
}

/// Leaves what was written to the next `proceed`, which is to come in this turn or the next.
pub fn hold(worker: *Worker, connection: *Connection) void {
    spill(worker, connection);
}

pub fn addToBatch(worker: *Worker, access: *const types.Access, started_us: u64, is_hit: bool) void {
    worker.batch[worker.batch_count] = .{ .access = access.*, .started_us = started_us, .is_hit = is_hit };
    worker.batch_count += 1;
}

/// Finds out whether a client that has shut its side still waits: it gets the byte with which every answer begins.
/// Who is gone answers that with a reset, and nobody works for him any more.
pub fn sendAhead(worker: *Worker, connection: *Connection) void {
    // What has not left of earlier answers tells the same.
    if (!connection.is_blocked and !connection.is_byte_ahead) {
        emit(worker, connection, "H");
        if (flush(worker, connection) == .dead) connection.is_broken = true;
        connection.is_byte_ahead = true;
    }
    proceed(worker, connection);
}

/// Sends as much as the kernel takes.
pub fn flush(worker: *Worker, connection: *Connection) Progress {
    if (connection.is_byte_ahead and connection.pending.slice().len + worker.out_length > 0) {
        connection.is_byte_ahead = false;
        if (!consume(worker, connection, 1)) return .dead;
    }
    if (connection.is_broken) return .dead;
    if (connection.tls) |channel| if (!channel.push()) return .dead;
    while (true) {
        if (connection.isHeldBack()) return holdBack(worker, connection);
        var vectors = source_of.Vectors{};
        vectors.add(connection.pending.slice());
        vectors.add(worker.out[0..worker.out_length]);
        var state: source_of.State = .finished;
        if (connection.source.kind != .none) {
            state = connection.source.gather(worker.slab, &vectors, send_bytes_max);
        }
        if (vectors.count == 0) {
            if (state == .failed) return .dead; // all that came before has left
            if (state != .starved) return .done;
            connection.source.pin(worker.slab);
            return .starved;
        }
        const sent = vectors.items[0..vectors.count];
        const count = (if (connection.tls) |channel| channel.send(sent) else give(worker, connection, sent)) orelse
            return .dead;
        connection.sent_in_turn +|= @intCast(count);
        if (count == vectors.bytes and connection.source.kind == .none) {
            worker.out_length = 0;
            connection.pending.deinit();
            return if (connection.isHeldBack()) .blocked else .done;
        }
        if (!consume(worker, connection, count)) return .dead;
        // Of TLS a part at a time is taken: there what the kernel leaves is looked at above.
        const is_short = count < vectors.bytes and connection.tls == null;
        if (is_short or connection.sent_in_turn >= turn_bytes_max) {
            if (connection.source.kind == .none and connection.pending.slice().len == 0) return .done;
            connection.source.pin(worker.slab);
            return .blocked;
        }
    }
}

/// To a socket without TLS: how many bytes the kernel took; null: the client is gone.
fn give(worker: *Worker, connection: *Connection, vectors: []const sys.Vector) ?usize {
    const count = sys.give(connection.fd, vectors) orelse return null;
    connection.handed_to_kernel += count;
    types.bump(&worker.stats.bytes_sent, count);
    return count;
}

/// The kernel has not taken what is encrypted: the rest waits as it is.
fn holdBack(worker: *Worker, connection: *Connection) Progress {
    if (!consume(worker, connection, 0)) return .dead;
    connection.source.pin(worker.slab);
    return .blocked;
}

fn consume(worker: *Worker, connection: *Connection, count: usize) bool {
    var left = count;
    const waiting = @min(connection.pending.slice().len, left);
    connection.pending.at += waiting;
    left -= waiting;
    if (connection.pending.slice().len == 0) connection.pending.deinit();
    const from_out = @min(worker.out_length, left);
    left -= from_out;
    const rest = worker.out[from_out..worker.out_length];
    worker.out_length = 0;
    if (!connection.pending.append(rest)) return false;
    if (left > 0) connection.source.advance(worker.slab, left);
    return true;
}

/// Sends, ends answers, and goes on with pipelined requests until the connection has to wait. The one
/// place where a connection settles at the end of what happened to it.
pub fn proceed(worker: *Worker, connection: *Connection) void {
    if (connection.parent != null) return stream.proceed(worker, connection);
    if (connection.session) |session| return stream.due(&session.parent);
    // Whatever woke it, it parks again when its fill has still nothing: the list it stands in is found
    // by the body's source, which may end below.
    worker.followers.remove(connection);
    while (true) {
        const progress = flush(worker, connection);
        recordBatch(worker);
        switch (progress) {
            .dead => {
                worker.out_length = 0;
                return worker.close(connection);
            },
            .blocked => {
                const is_untimed = worker.engine.options.client_bytes_per_s_min == 0;
                pace.block(worker, connection, is_untimed and connection.sent_in_turn > 0);
                connection.is_body_timed = false;
                if (!announceRoom(worker, connection)) return worker.close(connection);
                break;
            },
            .starved => {
                connection.is_blocked = false;
                if (!announceRoom(worker, connection)) return worker.close(connection);
                if (connection.source.isFollowing() and !worker.followers.park(connection)) continue;
                break;
            },
            .done => {
                connection.is_blocked = false;
                if (connection.isAnswering()) endAnswer(worker, connection);
                if (connection.state == .lingering) break;
                if (connection.state == .head and connection.close_after) return endConnection(worker, connection);
                if (connection.state == .head and connection.input.length() > 0) {
                    if (connection.sent_in_turn >= turn_bytes_max) {
                        // The others first: the socket is writable, so the next turn comes back here.
                        connection.is_blocked = true;
                        break;
                    }
                    if (input.takeRequests(worker, connection)) continue;
                }
                break;
            },
        }
    }
    settle(worker, connection);
}

fn announceRoom(worker: *Worker, connection: *Connection) bool {
    if (!connection.source.takeWritable()) return true;
    return events.pushWritable(worker, connection);
}

fn endAnswer(worker: *Worker, connection: *Connection) void {
    connection.access.body_bytes = connection.source.sent;
    connection.source.release(worker.slab);
    worker.now_us = sys.steadyMicroseconds();
    recordAccess(worker, &connection.access, connection.started_us, connection.is_native, !connection.is_native);
    events.endRequest(worker, connection, 0);
    // What is missing of the body would be taken for the next request.
    if (!connection.decoder.isDone() and !body.drop(connection)) connection.close_after = true;
    connection.move(.answer_end);
    connection.head_started = false;
    connection.parsed_length = 0;
}

fn endConnection(worker: *Worker, connection: *Connection) void {
    // A client that asked for the end sends nothing more: closing cannot hurt the answer then.
    if (connection.close_after_quietly and connection.input.length() == 0) return worker.close(connection);
    worker.linger(connection);
}

/// Deadline, ownership of leftover input, and what epoll shall watch.
fn settle(worker: *Worker, connection: *Connection) void {
    const options = &worker.engine.options;
    if (!input.keepRest(worker, connection)) return worker.close(connection);
    if (connection.at_end and !connection.is_blocked) switch (connection.state) {
        .head => return worker.close(connection),
        // The rest of this body can never come: nobody watches the socket any more.
        .handed_over => if (!connection.decoder.isDone() and connection.input.length() == 0) {
            return worker.close(connection);
        },
        .answering, .answering_early, .lingering => {},
    };
    if (!connection.is_blocked) switch (connection.state) {
        .head => if (connection.isShakingHands()) {
            // Its time runs since its first byte.
        } else if (connection.input.length() > 0) {
            if (!connection.head_started) connection.deadline_ms = worker.now_ms + options.header_timeout_ms;
            connection.head_started = true;
        } else {
            connection.head_started = false;
            connection.deadline_ms = worker.now_ms + options.idle_timeout_ms;
        },
        .handed_over, .answering, .answering_early => {
            const is_waiting = body.isWanted(connection);
            if (!is_waiting) connection.deadline_ms = 0;
            const is_new = !connection.is_body_timed or options.client_bytes_per_s_min == 0;
            if (is_waiting and is_new) pace.begin(worker, connection, options.body_timeout_ms);
            connection.is_body_timed = is_waiting;
            // It may have left for good, which shows only when there is something to send.
            if (connection.at_end and connection.isAnswering()) {
                connection.deadline_ms = worker.now_ms + options.send_timeout_ms;
            }
        },
        .lingering => {},
    };
    updateInterest(worker, connection);
}

pub fn updateInterest(worker: *Worker, connection: *Connection) void {
    const wanted: u32 = if (connection.state == .lingering)
        sys.EPOLLIN
    else if (connection.is_blocked)
        (if (body.isWanted(connection)) sys.EPOLLOUT | sys.EPOLLIN else sys.EPOLLOUT)
    else if (connection.at_end) 0 else switch (connection.state) {
        .head => sys.EPOLLIN,
        .handed_over, .answering, .answering_early => if (readsOn(connection))
            sys.EPOLLIN
        else if (connection.is_end_noticed) 0 else sys.EPOLLRDHUP,
        .lingering => unreachable,
    };
    if (wanted == connection.watched) return;
    connection.watched = wanted;
    sys.rewatch(worker.epoll, connection.fd, wanted, @intFromPtr(connection));
}

/// While a request is in work: the rest of its body, or a few requests ahead.
fn readsOn(connection: *const Connection) bool {
    if (body.isOpen(connection)) return body.isWanted(connection);
    return connection.input.length() < follow_up_bytes_max;
}

// ---------------------------------------------------------------- accounts

pub fn recordBatch(worker: *Worker) void {
    if (worker.batch_count == 0) return;
    worker.now_us = sys.steadyMicroseconds();
    for (worker.batch[0..worker.batch_count]) |*entry| {
        recordAccess(worker, &entry.access, entry.started_us, entry.is_hit, false);
    }
    worker.batch_count = 0;
}

pub fn recordAccess(worker: *Worker, access: *types.Access, started_us: u64, is_hit: bool, is_other: bool) void {
    const stats = &worker.stats;
    const duration_us = worker.now_us -| started_us;
    access.duration_us = std.math.cast(u32, duration_us) orelse std.math.maxInt(u32);
    access.time_us = worker.wallUs();
    types.bump(&stats.outcomes[access.outcome], 1);
    types.bump(&stats.status_class[access.status / 100], 1);
    const bucket = @min(64 - @as(usize, @clz(duration_us)), types.duration_buckets - 1);
    if (is_hit) {
        types.bump(&stats.hit_duration[bucket], 1);
        types.bump(&stats.hit_duration_sum_us, duration_us);
    } else if (is_other) {
        types.bump(&stats.other_duration[bucket], 1);
        types.bump(&stats.other_duration_sum_us, duration_us);
    }
    if (worker.access_ring.slots.len == 0) return;
    if (worker.access_ring.push(access)) {
        types.bump(&stats.access_recorded, 1);
    } else types.bump(&stats.access_dropped, 1);
}
