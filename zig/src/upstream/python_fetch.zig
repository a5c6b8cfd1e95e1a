//! Bridge between origin fetches and Python: executes fetch commands and emits fetch events.
//!
//! Python's side is neuro/upstream/engine_request_bridge.py. A fetch is destroyed with its last event, and later
//! commands for it are dropped.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/request_events.zig");
const fetch_of = @import("fetch.zig");
const Command = @import("../shared/python_command.zig").Command;
const Fetch = fetch_of.Fetch;
const Fetches = fetch_of.Fetches;
const Outcome = @import("origin_set.zig").Outcome;

/// Minimum bytes charged to the window per event, so that a trickling origin cannot flood the
/// queue. Python uses the same value.
const event_bytes_min = 64;

pub fn execute(fetches: *Fetches, command: *Command) void {
    if (command.fetch_command == .begin) return begin(fetches, command) catch @panic("out of memory starting a fetch");
    const fetch = fetches.by_id.get(command.request) orelse return;
    switch (command.fetch_command) {
        .proceed => (fetch.dial orelse return).proceed(command.count != 0),
        .connect_failed => {
            if (fetch.phase != .dialing) return;
            fetch.errno = 0;
            fetch.fail(if (command.count == 0) .connect_failed else .connect_timeout);
        },
        .write => {
            fetch.write(command.data()) catch fetch.fail(.closed);
            fetch.is_sending_awaited = fetch.is_sending_awaited or command.count != 0;
        },
        .end => {
            fetch.flags.has_more_body = false;
            fetch.is_send_aborted = fetch.is_send_aborted or command.count != 0;
        },
        .read => {
            fetch.unforwarded_bytes -|= command.count;
            fetch.openWindow();
        },
        .set_body_timeout => fetch.body_timeout_ms = command.count,
        .set_client => fetch.client_hash = fetches.loop.slab.hashKey(command.data()).lo,
        .close => return fetch.destroy(),
        .begin => unreachable,
    }
    fetch.wake();
}

/// Transfer a fetch, which must have an ID, to Python, and emit events for its progress so far.
pub fn adopt(fetch: *Fetch) void {
    fetch.listener = notify;
    fetch.context = null;
    notify(fetch);
}

fn begin(fetches: *Fetches, command: *Command) error{OutOfMemory}!void {
    const fetch = try fetches.create(@ptrFromInt(command.handle), notify);
    try fetches.enter(fetch, command.request);
    try fetch.write(command.data());
    fetch.connect_ms = @intCast(command.count >> 32);
    fetch.start(@bitCast(@as(u8, @truncate(command.count))));
    fetch.is_sending_awaited = fetch.flags.has_more_body;
}

fn notify(fetch: *Fetch) void {
    // Python would wait forever for a lost event, so there is no way to recover.
    emitEvents(fetch) catch @panic("out of memory queuing a fetch event");
    if (fetch.phase == .done or fetch.phase == .failed) fetch.destroy();
}

fn emitEvents(fetch: *Fetch) error{OutOfMemory}!void {
    const loop = fetch.fetches.loop;
    const reading = &fetch.reading;
    while (reading.interims.items.len > 0) : (reading.dropInterim()) {
        const head = &reading.interims.items[0];
        try events.pushFetchEvent(loop, .{ .fetch_event = .interim, .fetch = fetch.name, .number = head.status, .payload = head.lines });
    }
    if (fetch.is_sending_awaited and fetch.isSent()) {
        fetch.is_sending_awaited = false;
        try events.pushFetchEvent(loop, .{ .fetch_event = .sent, .fetch = fetch.name });
    }
    if (fetch.hasHead() and (!fetch.is_head_reported or reading.body.items.len > 0 or fetch.phase == .done)) try emitResponse(fetch);
    if (fetch.phase == .draining and !fetch.is_draining_reported) {
        fetch.is_draining_reported = true;
        try events.pushFetchEvent(loop, .{ .fetch_event = .buffered, .fetch = fetch.name });
    }
    if (fetch.flags.is_probe and fetch.phase == .done) try events.pushFetchEvent(loop, .{ .fetch_event = .body, .fetch = fetch.name, .flags = types.EventFlag.last });
    if (fetch.phase != .failed) return;
    try events.pushFetchEvent(loop, .{
        .fetch_event = .failed,
        .fetch = fetch.name,
        .number = @backingInt(fetch.failure),
        .length = fetch.received_bytes,
        .payload = fetch.error_text,
        .data = &.{ @backingInt(Outcome.of(fetch)), fetch.errno },
    });
}

fn emitResponse(fetch: *Fetch) error{OutOfMemory}!void {
    const Flag = types.EventFlag;
    const reading = &fetch.reading;
    const head = &reading.head;
    var event = events.FetchEvent{ .fetch_event = .body, .fetch = fetch.name, .data = reading.body.items };
    if (!fetch.is_head_reported) {
        fetch.is_head_reported = true;
        event.fetch_event = .head;
        event.number = head.status;
        event.payload = head.lines;
        event.length = head.content_length orelse types.length_unknown;
        event.minor_version = head.minor_version;
        if (fetch.isRefused()) event.flags |= Flag.refused;
        if (head.status == 101) if (detach(fetch)) |descriptor| {
            event.length = @intCast(descriptor);
            event.flags |= Flag.upgrade;
        };
    }
    if (fetch.phase == .done) event.flags |= Flag.last;
    if (reading.has_extra_bytes) event.flags |= Flag.extra_bytes;
    try events.pushFetchEvent(fetch.fetches.loop, event);
    if (event.data.len > 0) fetch.unforwarded_bytes += @max(event.data.len, event_bytes_min);
    reading.body.clearAndFree(std.heap.c_allocator);
}

/// Detach and return the socket of an upgraded plaintext connection, for a tunnel. With TLS, return
/// null; the bytes then continue as a body.
fn detach(fetch: *Fetch) ?i32 {
    const transport = &(fetch.connection orelse return null).transport;
    if (transport.ssl != null) return null;
    sys.unwatch(fetch.fetches.pool.epoll, transport.fd);
    defer transport.fd = -1;
    fetch.phase = .done;
    return transport.fd;
}
