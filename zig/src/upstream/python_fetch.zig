//! Fetches whose response Python wants: its commands, and the events that tell it how they go on.
//!
//! Owns: that translation. Never: a decision. Python's half is neuro/upstream/exchange.py. A fetch is destroyed with
//! its last event; a command that comes later is dropped.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const events = @import("../proxy/events.zig");
const fetch_of = @import("fetch.zig");
const Command = @import("../shared/command.zig").Command;
const Connection = @import("connection.zig").Connection;
const Fetch = fetch_of.Fetch;
const Fetches = fetch_of.Fetches;

/// As so many bytes an event counts at least, or an origin that drips could fill the queue. Python has the same.
const event_bytes_min = 64;

pub fn execute(fetches: *Fetches, command: *Command) void {
    if (command.verb == .begin) return begin(fetches, command) catch @panic("out of memory starting a fetch");
    const found = fetches.named.get(command.request);
    if (command.verb == .connected) return connect(fetches, found, @ptrFromInt(command.handle));
    const fetch = found orelse return;
    switch (command.verb) {
        .unreached => if (fetch.phase == .dialing) fetch.fail(.unreached),
        .write => {
            fetch.write(command.data()) catch fetch.fail(.closed);
            fetch.is_sending_awaited = fetch.is_sending_awaited or command.count != 0;
        },
        .end => {
            fetch.manner.goes_on = false;
            fetch.is_cut_short = fetch.is_cut_short or command.count != 0;
        },
        .read => {
            fetch.lent -|= command.count;
            fetch.openWindow();
        },
        .be_patient => fetch.patience_ms = command.count,
        .close => return fetch.destroy(),
        .begin, .connected, .teach => unreachable,
    }
    fetch.wake();
}

/// For a command that no thread will carry out.
pub fn discard(fetches: *Fetches, command: *Command) void {
    if (command.verb == .connected) fetches.pool.all.destroy(@ptrFromInt(command.handle));
}

/// A fetch that has a name is Python's from now on, who hears of all that has happened so far.
pub fn adopt(fetch: *Fetch) void {
    fetch.listener = tell;
    fetch.context = null;
    tell(fetch);
}

fn begin(fetches: *Fetches, command: *Command) error{OutOfMemory}!void {
    const fetch = try fetches.create(@ptrFromInt(command.handle), tell);
    try fetches.enter(fetch, command.request);
    try fetch.write(command.data());
    fetch.start(@bitCast(@as(u8, @truncate(command.count))));
    fetch.is_sending_awaited = fetch.manner.goes_on;
}

fn connect(fetches: *Fetches, wanting: ?*Fetch, connection: *Connection) void {
    types.bump(&connection.wire.origin.lanes[fetches.pool.number].stats.connects, 1);
    const fetch = if (wanting != null and wanting.?.phase == .dialing) wanting else null;
    if (!fetches.pool.adopt(connection)) {
        fetches.pool.all.destroy(connection);
        if (fetch) |one| one.fail(.closed);
    } else if (fetch) |one| {
        one.connect(connection);
    } else fetches.keep(connection);
    if (fetch) |one| one.wake();
}

fn tell(fetch: *Fetch) void {
    // Without an event Python would wait for ever: there is nothing sane left to do.
    tellAll(fetch) catch @panic("out of memory queuing a fetch event");
    if (fetch.phase == .done or fetch.phase == .failed) fetch.destroy();
}

fn tellAll(fetch: *Fetch) error{OutOfMemory}!void {
    const turn = fetch.fetches.turn;
    const reading = &fetch.reading;
    while (reading.interims.items.len > 0) : (reading.dropInterim()) {
        const head = &reading.interims.items[0];
        try events.pushNews(turn, .{ .news = .interim, .fetch = fetch.name, .number = head.status, .note = head.lines });
    }
    if (fetch.is_sending_awaited and fetch.isSent()) {
        fetch.is_sending_awaited = false;
        try events.pushNews(turn, .{ .news = .sent, .fetch = fetch.name });
    }
    if (fetch.hasHead() and (!fetch.is_head_told or reading.body.items.len > 0 or fetch.phase == .done)) try tellResponse(fetch);
    if (fetch.phase != .failed) return;
    try events.pushNews(turn, .{
        .news = .failed,
        .fetch = fetch.name,
        .number = @backingInt(fetch.failure),
        .length = fetch.received_bytes,
        .note = fetch.fault,
    });
}

fn tellResponse(fetch: *Fetch) error{OutOfMemory}!void {
    const Flag = types.EventFlag;
    const reading = &fetch.reading;
    const head = &reading.head;
    var news = events.News{ .news = .body, .fetch = fetch.name, .data = reading.body.items };
    if (!fetch.is_head_told) {
        fetch.is_head_told = true;
        news.news = .head;
        news.number = head.status;
        news.note = head.lines;
        news.length = head.content_length orelse types.length_unknown;
        news.minor_version = head.minor_version;
        if (head.status == 101) if (detach(fetch)) |descriptor| {
            news.length = @intCast(descriptor);
            news.flags |= Flag.upgrade;
        };
    }
    if (fetch.phase == .done) news.flags |= Flag.last;
    if (reading.has_extra_bytes) news.flags |= Flag.extra_bytes;
    try events.pushNews(fetch.fetches.turn, news);
    if (news.data.len > 0) fetch.lent += @max(news.data.len, event_bytes_min);
    reading.body.clearAndFree(std.heap.c_allocator);
}

/// The socket of a connection in clear that has left HTTP, for a tunnel. Behind TLS the bytes go on as a body.
fn detach(fetch: *Fetch) ?i32 {
    const wire = &(fetch.connection orelse return null).wire;
    if (wire.ssl != null) return null;
    sys.unwatch(fetch.fetches.pool.epoll, wire.fd);
    defer wire.fd = -1;
    fetch.phase = .done;
    return wire.fd;
}
