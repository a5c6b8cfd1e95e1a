//! Answers of Python and of errands, carried out on the exchange's thread.
//!
//! Owns: framing of answers (Content-Length, Transfer-Encoding, Connection), and what each command does.
//! Never: runs on Python's thread; that half is engine/core.zig. A command for a request that is over
//! is dropped, and its pin given back.

const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/events.zig");
const text_of = @import("../proxy/head_writer.zig");
const body = @import("request_body.zig");
const ending = @import("teardown.zig");
const output = @import("output.zig");
const streams = @import("stream_output.zig");
const tunnel = @import("tunnel.zig");
const Command = @import("../shared/command.zig").Command;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Socket = @import("socket.zig").Socket;
const Stream = @import("session.zig").Stream;
const Worker = @import("worker.zig").Worker;

const head_overhead_bytes_max = 512;

/// Frees the command, except for chunks, which then belong to the answer.
pub fn execute(worker: *Worker, command: *Command) void {
    if (command.kind == .wake) return command.destroy();
    const exchange = worker.exchanges.find(events.indexOf(command.request)) orelse return discard(worker, command);
    if (!exchange.isOpen()) return discard(worker, command);
    if (command.kind == .resume_body) {
        // It names the exchange: the event that came back may belong to an earlier request.
        command.destroy();
        if (!exchange.isBodyOpen()) return;
        body.deliver(worker, exchange);
        if (exchange.isOpen()) proceed(worker, exchange);
        return;
    }
    if (exchange.request != command.request) return discard(worker, command);
    switch (command.kind) {
        .inform => inform(worker, exchange, command),
        .read => grant(worker, exchange, command.count),
        .answer => begin(worker, exchange, command),
        .write => return write(worker, exchange, command),
        .finish => finish(worker, exchange),
        .abort => ending.close(worker, exchange.link),
        .tunnel => beginTunnel(worker, exchange, command),
        .resume_body, .wake, .fetch => unreachable,
    }
    command.destroy();
}

/// Drops a command that has no request any more.
pub fn discard(worker: *Worker, command: *Command) void {
    if (command.object) |object| worker.turn.slab.unpin(object);
    if (command.descriptor >= 0) _ = sys.close(command.descriptor);
    command.destroy();
}

/// Something has happened to an exchange that its carrier has not brought: a command, a fill's next bytes, a deadline.
pub fn proceed(worker: *Worker, exchange: *Exchange) void {
    const socket = Socket.of(exchange.link) orelse return streams.proceed(worker, Stream.of(exchange.link).?);
    socket.sent_in_turn = 0;
    output.proceed(worker, socket);
}

fn inform(worker: *Worker, exchange: *Exchange, command: *Command) void {
    if (exchange.minor_version == 0 or exchange.state != .handed_over) return;
    const fields = command.data();
    var writer = text_of.Writer{
        .buffer = worker.turn.reserve(exchange.link, fields.len + head_overhead_bytes_max),
    };
    writer.statusLine(command.status);
    writer.text(fields);
    writer.text("\r\n");
    worker.turn.commit(writer.length);
    types.bump(&worker.turn.stats.status_class[1], 1);
    if (command.status == 100) _ = endExpecting(exchange);
    proceed(worker, exchange);
}

/// Whether the client has waited for permission to send its body, which it does no longer.
fn endExpecting(exchange: *Exchange) bool {
    if (exchange.upload != .expecting) return false;
    exchange.upload = .flowing;
    return true;
}

fn grant(worker: *Worker, exchange: *Exchange, count: u64) void {
    if (exchange.tunnel != null) return;
    exchange.credit +|= count;
    // A client that sends already does not wait for permission (RFC 9110 section 10.1.1).
    if (endExpecting(exchange) and exchange.link.input.length() == 0) {
        worker.turn.emit(exchange.link, "HTTP/1.1 100 Continue\r\n\r\n");
        types.bump(&worker.turn.stats.status_class[1], 1);
    }
    body.deliver(worker, exchange);
    if (exchange.isOpen()) proceed(worker, exchange);
}

fn begin(worker: *Worker, exchange: *Exchange, command: *Command) void {
    const answer = &command.answer;
    if (exchange.state != .handed_over) {
        if (command.object) |object| worker.turn.slab.unpin(object);
        return;
    }
    exchange.move(if (exchange.decoder.isDone()) .answer else .answer_early);
    exchange.place.trade(&worker.turn.shared.answered);
    const access = &exchange.account.access;
    access.status = answer.status;
    access.outcome = answer.outcome;
    access.object = answer.object;
    if (answer.status == 206) access.flags |= types.AccessFlag.partial;
    if (answer.status == 304) access.flags |= types.AccessFlag.not_modified;
    if (answer.flags & types.AnswerFlag.close != 0 or worker.turn.is_draining) exchange.closeAfter();
    // A client that waits for permission gets its answer instead, and sends no body then.
    _ = endExpecting(exchange);
    // The rest may come or not, and whoever closes on bytes that are on their way takes the answer back.
    if (!body.hasArrived(exchange)) exchange.sequel = .linger;
    const length = bodyLengthOf(command);
    const is_bodiless = exchange.is_head_method or answer.status == 204 or answer.status == 304;
    const is_delimited = length != types.length_unknown;
    const is_chunked = !is_delimited and !is_bodiless and exchange.speaksChunks();
    if (!is_delimited and !is_bodiless and !is_chunked) exchange.closeAfter();
    writeHead(worker, exchange, command, length, is_chunked);
    if (is_bodiless or length == 0) {
        if (command.object) |object| worker.turn.slab.unpin(object);
    } else if (command.whole_body.len > 0) {
        worker.turn.emit(exchange.link, command.whole_body);
        exchange.source = .{ .sent = length };
    } else if (command.object) |object| {
        exchange.source = .{
            .kind = .object,
            .is_chunked = is_chunked,
            .is_pinned = true,
            .object = object,
            .handle = answer.object,
            .position = answer.offset,
            .run_end = answer.offset,
            .end = if (is_delimited) answer.offset + length else types.length_unknown,
        };
    } else {
        exchange.source = .{ .kind = .stream, .is_chunked = is_chunked, .promised = length };
        if (answer.flags & types.AnswerFlag.more != 0) return worker.turn.spill(exchange.link);
    }
    proceed(worker, exchange);
}

fn beginTunnel(worker: *Worker, exchange: *Exchange, command: *Command) void {
    if (!tunnel.prepare(worker, exchange, command)) return;
    if (Stream.of(exchange.link)) |stream| streams.proceed(worker, stream);
    if (exchange.isOpen()) tunnel.start(worker, exchange);
}

/// The length of the answer's body where it is known, if only by the object.
fn bodyLengthOf(command: *const Command) u64 {
    const answer = &command.answer;
    if (answer.length != types.length_unknown) return answer.length;
    const object = command.object orelse return types.length_unknown;
    const length = object.bodyLength();
    if (length == types.length_unknown) return types.length_unknown;
    return length -| answer.offset;
}

fn writeHead(
    worker: *Worker,
    exchange: *Exchange,
    command: *Command,
    length: u64,
    is_chunked: bool,
) void {
    const fields = command.data();
    const status = command.answer.status;
    var writer = text_of.Writer{
        .buffer = worker.turn.reserve(exchange.link, fields.len + head_overhead_bytes_max),
    };
    writer.statusLine(status);
    // RFC 9110 section 8.6: none with 204; with 304 and HEAD what a 200 to GET would say.
    if (length != types.length_unknown and status != 204 and !(status == 304 and length == 0)) {
        writer.contentLength(length);
    }
    if (is_chunked) writer.text("Transfer-Encoding: chunked\r\n");
    writer.text(fields);
    writer.endHeadFor(&worker.turn, exchange);
    worker.turn.commit(writer.length);
}

fn write(worker: *Worker, exchange: *Exchange, command: *Command) void {
    if (!exchange.isAnswering() or exchange.source.kind != .stream or exchange.source.is_finished) {
        return discard(worker, command);
    }
    // More than promised: the client must not take the rest for the next response.
    if (!exchange.source.enqueue(command)) return ending.close(worker, exchange.link);
    if (command.is_last) return finish(worker, exchange);
    if (exchange.link.is_blocked) return;
    proceed(worker, exchange);
}

fn finish(worker: *Worker, exchange: *Exchange) void {
    if (!exchange.isAnswering() or exchange.source.kind != .stream) return;
    if (!exchange.source.finish()) return ending.close(worker, exchange.link);
    if (exchange.link.is_blocked) return;
    proceed(worker, exchange);
}
