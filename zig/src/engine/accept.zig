//! New clients of a thread: who gets a record, and who is turned away.
//!
//! Owns: accepting, the bound on connections, and who gives way when it is reached. Never: what a client says.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../bridge/types.zig");
const client_of = @import("../answers/client.zig");
const hit = @import("../answers/hit.zig");
const worker_of = @import("../edge/worker.zig");
const Address = @import("../answers/client.zig").Address;
const Worker = worker_of.Worker;
const Connection = @import("../edge/connection.zig").Connection;

const accepts_per_turn_max = 64;
const accept_pause_ms = 100;
/// A look for idle connections costs a walk over all, so a vain one is not repeated at once.
const look_pause_ms = 100;

/// The clients of a thread that have been idle longest. Looked up only when there is no room, and many at a time:
/// a list that is always right would cost every hit a write to two other records.
pub const Idlest = struct {
    const count_max = 64;
    const Item = struct { connection: *Connection, deadline_ms: u64 };

    /// The next one to go is the last.
    items: [count_max]Item = undefined,
    count: usize = 0,
    next_look_ms: u64 = 0,

    /// Closes one; false: nobody is idle.
    fn close(self: *Idlest, worker: *Worker) bool {
        for (0..2) |_| {
            while (self.count > 0) {
                self.count -= 1;
                const item = self.items[self.count];
                // It may have asked something since, or be about to.
                const is_same = isIdle(item.connection) and item.connection.deadline_ms == item.deadline_ms;
                if (!is_same or sys.hasBytes(item.connection.fd)) continue;
                types.bump(&worker.stats.timeouts_idle, 1);
                worker.close(item.connection);
                return true;
            }
            if (worker.now_ms < self.next_look_ms) return false;
            self.find(worker);
            if (self.count == 0) self.next_look_ms = worker.now_ms + look_pause_ms;
        }
        return false;
    }

    fn find(self: *Idlest, worker: *Worker) void {
        for (0..worker.table.used) |index| {
            const connection = worker.table.at(@intCast(index)).?;
            if (isIdle(connection)) self.insert(.{ .connection = connection, .deadline_ms = connection.deadline_ms });
        }
    }

    fn insert(self: *Idlest, item: Item) void {
        var at = self.count;
        while (at > 0 and self.items[at - 1].deadline_ms < item.deadline_ms) at -= 1;
        if (self.count == count_max) {
            if (at == 0) return;
            std.mem.copyForwards(Item, self.items[0 .. at - 1], self.items[1..at]);
            at -= 1;
        } else {
            std.mem.copyBackwards(Item, self.items[at + 1 .. self.count + 1], self.items[at..self.count]);
            self.count += 1;
        }
        self.items[at] = item;
    }
};

fn isIdle(connection: *const Connection) bool {
    if (connection.session) |session| if (session.parent.stream_count > 0) return false;
    return connection.fd >= 0 and connection.state == .head and !connection.head_started and
        !connection.is_blocked and connection.tunnel == null and connection.input.length() == 0;
}

pub fn takeClients(worker: *Worker) void {
    worker.is_accept_due = false;
    for (0..accepts_per_turn_max) |_| if (!takeOne(worker)) return;
}

/// False: nobody waits, or nobody can be taken for now.
pub fn takeOne(worker: *Worker) bool {
    if (worker.listener < 0) return false;
    var address = sys.Address{};
    const fd = worker.doors.accept(worker.listener, &address);
    if (fd < 0) {
        const code = sys.errno();
        if (!sys.isExhausted(code)) return code != sys.errno_again;
        // Others than clients have taken the files.
        if (worker.idlest.close(worker)) return true;
        pause(worker);
        return false;
    }
    types.bump(&worker.stats.connections_accepted, 1);
    const open = worker.engine.connection_count.fetchAdd(1, .monotonic);
    const has_room = open < worker.engine.options.connections_max or worker.idlest.close(worker) or
        worker.connection_share.takeFor(worker, Address.from(&address).network());
    const connection = if (has_room) worker.table.take() else null;
    if (connection) |record| {
        if (adopt(worker, record, fd, &address)) return true;
        worker.table.give(record);
    }
    _ = worker.engine.connection_count.fetchSub(1, .monotonic);
    turnAway(worker, fd);
    return true;
}

/// Out of descriptors: the listener stays readable, so look away for a while.
fn pause(worker: *Worker) void {
    sys.rewatch(worker.epoll, worker.listener, 0, worker_of.tag_listener);
    worker.doors.rewatch(worker.epoll, 0);
    worker.accept_resumes_ms = worker.now_ms + accept_pause_ms;
}

/// Looks at the listeners again when the pause is over.
pub fn goOn(worker: *Worker) void {
    if (worker.now_ms < worker.accept_resumes_ms) {
        worker.next_scan_ms = worker.accept_resumes_ms;
        return;
    }
    worker.accept_resumes_ms = 0;
    if (worker.listener >= 0) sys.rewatch(worker.epoll, worker.listener, sys.EPOLLIN, worker_of.tag_listener);
    worker.doors.rewatch(worker.epoll, sys.EPOLLIN);
}

fn adopt(worker: *Worker, connection: *Connection, fd: i32, address: *const sys.Address) bool {
    if (!sys.watch(worker.epoll, fd, sys.EPOLLIN, @intFromPtr(connection))) return false;
    sys.sendWithoutDelay(fd);
    connection.fd = fd;
    connection.watched = sys.EPOLLIN;
    client_of.introduce(connection, worker.slab, .from(address), address.port(), .http);
    connection.is_beside_http3 = worker.doors.was_first;
    connection.is_preface_due = worker.engine.options.proxy_protocol != 0 and
        client_of.isTrusted(worker.sites.trusted, &connection.peer);
    connection.deadline_ms = worker.now_ms + worker.engine.options.idle_timeout_ms;
    types.bump(&worker.stats.connections_open, 1);
    return true;
}

fn turnAway(worker: *Worker, fd: i32) void {
    types.bump(&worker.stats.connections_refused, 1);
    types.bump(&worker.stats.shed, 1);
    const text = hit.refusalText(worker, 503, &worker.out);
    _ = sys.sendVectors(fd, &.{.{ .base = text.ptr, .length = text.len }});
    _ = sys.shutdown(fd, sys.SHUT_WR);
    // What has arrived is read, or closing would reset the connection under the answer.
    _ = sys.receive(fd, worker.shared);
    _ = sys.close(fd);
}
