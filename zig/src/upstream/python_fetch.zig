//! Python's own GET and HEAD requests, and its replies to a connection attempt that needs addresses
//! or a certificate check.
//!
//! Python's side is neuro/edge/origins/client.py. A fetch is destroyed with its last event, and
//! later commands for it are dropped.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const request_events = @import("../proxy/request_events.zig");
const upstream_fetch = @import("fetch.zig");
const Command = @import("../shared/python_command.zig").Command;
const Fetch = upstream_fetch.Fetch;
const Fetches = upstream_fetch.Fetches;
const Outcome = @import("origin_set.zig").Outcome;

/// Minimum bytes charged to the window per event, so that a trickling origin cannot flood the
/// queue. Python uses the same value.
pub const event_bytes_min = 64;

pub fn execute(fetches: *Fetches, command: *Command) void {
    if (command.fetch_command == .begin) {
        return begin(fetches, command) catch @panic("out of memory starting a fetch");
    }
    const fetch = fetches.by_id.get(command.request) orelse return;
    switch (command.fetch_command) {
        .proceed => (fetch.dial orelse return).proceed(command.count != 0),
        .connect_failed => {
            if (fetch.phase != .dialing) return;
            fetch.errno = 0;
            fetch.fail(if (command.count == 0) .connect_failed else .connect_timeout);
        },
        .read => {
            fetch.unforwarded_bytes -|= command.count;
            fetch.window = upstream_fetch.window_bytes;
        },
        .close => return fetch.destroy(),
        .begin => unreachable,
    }
    fetch.wake();
}

fn begin(fetches: *Fetches, command: *Command) error{OutOfMemory}!void {
    const fetch = try fetches.create(&fetches.loop.memory, @ptrFromInt(command.handle), notify);
    try fetches.enter(fetch, command.request);
    try fetch.write(command.data());
    fetch.start(.{
        .is_probe = command.length == 0,
        .is_head_method = std.mem.startsWith(u8, command.data(), "HEAD "),
        .is_repeatable = true,
    });
}

fn notify(fetch: *Fetch) void {
    // Python would wait forever for a lost event, so there is no way to recover.
    emitEvents(fetch) catch @panic("out of memory queuing a fetch event");
    if (fetch.phase == .done or fetch.phase == .failed) fetch.destroy();
}

fn emitEvents(fetch: *Fetch) error{OutOfMemory}!void {
    const loop = fetch.fetches.loop;
    const reading = &fetch.reading;
    while (reading.interims.items.len > 0) reading.dropInterim();
    if (fetch.hasHead() and
        (!fetch.is_head_reported or reading.body.items.len > 0 or fetch.phase == .done))
    {
        try emitResponse(fetch);
    }
    if (fetch.flags.is_probe and fetch.phase == .done) {
        try request_events.pushFetchEvent(loop, .{
            .fetch_event = .body,
            .fetch = fetch.name,
            .flags = abi_types.EventFlag.last,
        });
    }
    if (fetch.phase != .failed) return;
    try request_events.pushFetchEvent(loop, .{
        .fetch_event = .failed,
        .fetch = fetch.name,
        .number = @backingInt(fetch.failure),
        .length = fetch.received_bytes,
        .payload = fetch.error_text,
        .data = &.{ @backingInt(Outcome.of(fetch)), fetch.errno },
    });
}

fn emitResponse(fetch: *Fetch) error{OutOfMemory}!void {
    const Flag = abi_types.EventFlag;
    const reading = &fetch.reading;
    const head = &reading.head;
    var event = request_events.FetchEvent{
        .fetch_event = .body,
        .fetch = fetch.name,
        .data = reading.body.items,
    };
    if (!fetch.is_head_reported) {
        fetch.is_head_reported = true;
        event.fetch_event = .head;
        event.number = head.status;
        event.payload = head.lines;
        event.length = head.content_length orelse abi_types.length_unknown;
    }
    if (fetch.phase == .done) event.flags |= Flag.last;
    try request_events.pushFetchEvent(fetch.fetches.loop, event);
    if (event.data.len > 0) fetch.unforwarded_bytes += @max(event.data.len, event_bytes_min);
    reading.body.clearAndFree(fetch.allocator());
}
