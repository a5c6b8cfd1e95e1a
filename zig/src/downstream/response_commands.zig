//! Executes response commands from Python and from misses on the thread that owns the exchange.
//!
//! This module adds the framing headers (Content-Length, Transfer-Encoding, Connection). The half
//! that runs on Python's thread is engine/engine.zig. A command for a finished request is dropped,
//! and its object is unpinned.

const abi_types = @import("../shared/abi_types.zig");
const request_events = @import("../proxy/request_events.zig");
const request_logging = @import("../proxy/request_logging.zig");
const head_writer = @import("../proxy/head_writer.zig");
const request_body = @import("request_body.zig");
const teardown = @import("teardown.zig");
const output = @import("output.zig");
const stream_output = @import("stream_output.zig");
const tunnel = @import("tunnel.zig");
const sys = @import("../sys.zig");
const peer_requests = @import("../proxy/peer_requests.zig");
const Command = @import("../shared/python_command.zig").Command;
const Exchange = @import("../proxy/exchange.zig").Exchange;
const Socket = @import("socket.zig").Socket;
const Stream = @import("multiplexed_session.zig").Stream;
const Worker = @import("thread_state.zig").Worker;

const head_overhead_bytes_max = 512;
const refusal_lines = head_writer.never_stored ++ "Cache-Status: " ++ head_writer.cache_name ++
    "; detail=challenge\r\n";

/// Execute one command and free it. Body chunks are not freed: the response takes ownership of
/// them.
pub fn execute(worker: *Worker, command: *Command) void {
    if (command.kind == .wake) return command.destroy();
    const exchange = worker.exchanges.find(request_events.indexOf(command.request)) orelse {
        return discard(worker, command);
    };
    if (!exchange.isOpen()) return discard(worker, command);
    if (command.kind == .resume_body) {
        // Match on the exchange only, because the freed event may belong to an earlier request.
        command.destroy();
        return resumeBody(worker, exchange);
    }
    if (exchange.request != command.request) return discard(worker, command);
    switch (command.kind) {
        .inform => inform(worker, exchange, command),
        .read => grant(worker, exchange, command.count),
        .log_reason => request_logging.recordNote(
            &worker.loop,
            exchange.account.access.serial,
            .{ .reason = command.data() },
        ),
        .respond => beginResponse(worker, exchange, command),
        .write => return write(worker, exchange, command),
        .finish => finish(worker, exchange),
        .abort => teardown.close(worker, exchange.link),
        .resume_body, .wake, .fetch, .listen_for_peers, .reply, .background => unreachable,
    }
    command.destroy();
}

/// Continue a request body that has waited for its BODY events to be freed.
pub fn resumeBody(worker: *Worker, exchange: *Exchange) void {
    if (!exchange.isBodyOpen()) return;
    request_body.deliver(worker, exchange);
    if (exchange.isOpen()) proceed(worker, exchange);
}

/// Free a command whose request has ended, along with its pin.
pub fn discard(worker: *Worker, command: *Command) void {
    if (command.kind == .background) request_events.Blob.of(command).destroy();
    if (command.kind == .listen_for_peers) _ = sys.os.close(@intCast(command.count));
    if (command.object) |object| worker.loop.slab.unpin(object);
    command.destroy();
}

/// Advance an exchange after an event that did not come from its socket or stream: a command, new
/// bytes of a cache fill, or a deadline.
pub fn proceed(worker: *Worker, exchange: *Exchange) void {
    const socket = Socket.of(exchange.link) orelse {
        return stream_output.proceed(worker, Stream.of(exchange.link).?);
    };
    socket.sent_in_iteration = 0;
    output.proceed(worker, socket);
}

fn inform(worker: *Worker, exchange: *Exchange, command: *Command) void {
    if (exchange.minor_version == 0 or exchange.state != .dispatched) return;
    const headers = command.data();
    var writer = head_writer.Writer{
        .buffer = worker.loop.reserve(exchange.link, headers.len + head_overhead_bytes_max),
    };
    writer.statusLine(command.status);
    writer.text(headers);
    writer.text("\r\n");
    worker.loop.commit(writer.length);
    abi_types.bump(&worker.loop.stats.status_class[1], 1);
    if (command.status == 100) _ = endExpecting(exchange);
    proceed(worker, exchange);
}

/// Leave the `Expect: 100-continue` state, and return whether the client was in it.
fn endExpecting(exchange: *Exchange) bool {
    if (exchange.body_flow != .expecting) return false;
    exchange.body_flow = .flowing;
    return true;
}

fn grant(worker: *Worker, exchange: *Exchange, count: u64) void {
    if (exchange.tunnel != null) return;
    exchange.credit +|= count;
    // A client that is already sending needs no 100 Continue (RFC 9110 section 10.1.1).
    if (endExpecting(exchange) and exchange.link.input.length() == 0) {
        worker.loop.emit(exchange.link, "HTTP/1.1 100 Continue\r\n\r\n");
        abi_types.bump(&worker.loop.stats.status_class[1], 1);
    }
    request_body.deliver(worker, exchange);
    if (exchange.isOpen()) proceed(worker, exchange);
}

fn beginResponse(worker: *Worker, exchange: *Exchange, command: *Command) void {
    const response = &command.response;
    if (exchange.state != .dispatched) {
        if (command.object) |object| worker.loop.slab.unpin(object);
        return;
    }
    const has_content = response.status != 204 and response.status != 304 and
        bodyLengthOf(command) != 0;
    const is_withheld = has_content and exchange.withholdsBody(command.data());
    const is_refused = is_withheld and !exchange.cookieless.?.needsOnlyHead(response.status);
    if (is_withheld) response.length, response.object = .{ 0, 0 };
    if (is_refused) response.status, response.outcome = .{ 403, abi_types.Outcome.@"error" };
    exchange.move(if (exchange.decoder.isDone()) .respond else .respond_early);
    exchange.slot.trade(&worker.loop.shared.responding);
    const access = &exchange.account.access;
    access.status = response.status;
    access.outcome = response.outcome;
    access.object = response.object;
    if (response.flags & abi_types.ResponseFlag.close != 0 or worker.loop.is_draining) {
        exchange.closeAfter();
    }
    // A client waiting for 100 Continue gets the final response instead and sends no body.
    _ = endExpecting(exchange);
    // More of the body may be in flight. Closing on it would reset the connection and discard the
    // response.
    if (!request_body.hasArrived(exchange)) exchange.disposition = .linger;
    const length = bodyLengthOf(command);
    const is_bodiless = exchange.is_head_method or response.status == 204 or response.status == 304;
    const is_delimited = length != abi_types.length_unknown;
    const is_chunked = !is_delimited and !is_bodiless and exchange.usesChunkedEncoding();
    if (!is_delimited and !is_bodiless and !is_chunked) exchange.closeAfter();
    const headers = if (is_refused) refusal_lines else command.data();
    writeHead(worker, exchange, command, headers, length, is_chunked);
    if (is_bodiless or length == 0) {
        if (command.object) |object| worker.loop.slab.unpin(object);
    } else if (command.inline_body.len > 0) {
        worker.loop.emit(exchange.link, command.inline_body);
        exchange.source = .{ .sent = length };
    } else if (command.object) |object| {
        exchange.source = .{
            .kind = .object,
            .is_chunked = is_chunked,
            .is_pinned = true,
            .object = object,
            .handle = response.object,
            .position = response.offset,
            .run_end = response.offset,
            .end = if (is_delimited) response.offset + length else abi_types.length_unknown,
        };
    } else {
        exchange.source = .{ .kind = .stream, .is_chunked = is_chunked, .declared_length = length };
        if (response.flags & abi_types.ResponseFlag.more != 0) {
            return worker.loop.spill(exchange.link);
        }
    }
    proceed(worker, exchange);
}

/// Send the response to an upgrade request, and start relaying.
pub fn beginTunnel(worker: *Worker, exchange: *Exchange, upgrade: tunnel.Upgrade) void {
    if (!tunnel.prepare(worker, exchange, upgrade)) return;
    if (Stream.of(exchange.link)) |stream| stream_output.proceed(worker, stream);
    if (exchange.isOpen()) tunnel.start(worker, exchange);
}

/// Return the response body length from the command or its cached object, or `length_unknown`.
fn bodyLengthOf(command: *const Command) u64 {
    const response = &command.response;
    if (response.length != abi_types.length_unknown) return response.length;
    const object = command.object orelse return abi_types.length_unknown;
    const length = object.bodyLength();
    if (length == abi_types.length_unknown) return abi_types.length_unknown;
    return length -| response.offset;
}

fn writeHead(
    worker: *Worker,
    exchange: *Exchange,
    command: *Command,
    headers: []const u8,
    length: u64,
    is_chunked: bool,
) void {
    const status = command.response.status;
    if (command.object orelse command.manifest) |object| {
        const is_written = peer_requests.writeEntryHead(
            &worker.loop,
            exchange,
            object,
            status,
            .{ .offset = command.response.offset, .length = length },
            is_chunked,
        );
        if (is_written) {
            return;
        }
    }
    var writer = head_writer.Writer{
        .buffer = worker.loop.reserve(exchange.link, headers.len + head_overhead_bytes_max),
        .is_for_key = command.is_for_key,
        .object = if (status == 200) command.object else null,
    };
    writer.statusLine(status);
    // RFC 9110 section 8.6: 204 has no Content-Length; 304 and HEAD carry that of a 200 to GET.
    if (length != abi_types.length_unknown and status != 204 and !(status == 304 and length == 0)) {
        writer.contentLength(length);
    }
    if (is_chunked) writer.text("Transfer-Encoding: chunked\r\n");
    writer.text(headers);
    writer.endHeadFor(&worker.loop, exchange);
    worker.loop.commit(writer.length);
}

fn write(worker: *Worker, exchange: *Exchange, command: *Command) void {
    if (!exchange.isResponding() or
        exchange.source.kind != .stream or
        exchange.source.is_finished)
    {
        return discard(worker, command);
    }
    exchange.link.memory.adopt(command);
    // The body exceeds its declared length. The client must not read the excess as the next
    // response.
    if (!exchange.source.enqueue(command)) return teardown.close(worker, exchange.link);
    if (command.is_last) return finish(worker, exchange);
    if (exchange.link.is_blocked) return;
    proceed(worker, exchange);
}

/// Abort a response whose body has broken off. An HTTP/2 stream first sends what is queued, because
/// an immediate reset would discard it together with the status. In QUIC, a reset can overtake it.
pub fn truncate(worker: *Worker, exchange: *Exchange) void {
    if (!exchange.isOpen()) return;
    if (Socket.of(exchange.link) != null or exchange.source.kind != .stream) {
        return teardown.close(worker, exchange.link);
    }
    exchange.source.is_truncated = true;
    if (!exchange.link.is_blocked) proceed(worker, exchange);
}

fn finish(worker: *Worker, exchange: *Exchange) void {
    if (!exchange.isResponding() or exchange.source.kind != .stream) return;
    if (!exchange.source.finish()) return teardown.close(worker, exchange.link);
    if (exchange.link.is_blocked) return;
    proceed(worker, exchange);
}
