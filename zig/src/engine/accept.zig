//! New clients of a thread: who gets a record, and who is turned away.
//!
//! Owns: accepting, the bound on connections, and who gives way when it is reached. Never: what a client says.

const std = @import("std");
const sys = @import("../sys.zig");
const types = @import("../shared/abi_types.zig");
const peer_of = @import("../net/remote_address.zig");
const hit = @import("../proxy/hit.zig");
const ending = @import("../downstream/teardown.zig");
const Doors = @import("listeners.zig").Doors;
const Share = @import("../downstream/connection_fairness.zig").Share;
const Socket = @import("../downstream/socket.zig").Socket;
const Worker = @import("../downstream/worker.zig").Worker;

const accepts_per_turn_max = 64;
const accept_pause_ms = 100;
/// A look for idle connections costs a walk over all, so a vain one is not repeated at once.
const look_pause_ms = 100;

/// The clients of a thread that have been idle longest. Looked up only when there is no room, and many at a time:
/// a list that is always right would cost every hit a write to two other records.
const Idlest = struct {
    const count_max = 64;
    const Item = struct { socket: *Socket, deadline_ms: u64 };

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
                const is_same = isIdle(item.socket) and item.socket.link.deadline_ms == item.deadline_ms;
                if (!is_same or sys.hasBytes(item.socket.descriptor.fd)) continue;
                types.bump(&worker.turn.stats.timeouts_idle, 1);
                ending.closeSocket(worker, item.socket);
                // Its client is still reading the last response, so its slot is not free yet.
                if (item.socket.phase == .closing) continue;
                return true;
            }
            if (worker.turn.now_ms < self.next_look_ms) return false;
            self.find(worker);
            if (self.count == 0) self.next_look_ms = worker.turn.now_ms + look_pause_ms;
        }
        return false;
    }

    fn find(self: *Idlest, worker: *Worker) void {
        for (0..worker.sockets.used) |index| {
            const socket = worker.sockets.at(index);
            if (isIdle(socket)) self.insert(.{ .socket = socket, .deadline_ms = socket.link.deadline_ms });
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

fn isIdle(socket: *const Socket) bool {
    const is_unused = switch (socket.phase) {
        .free, .handshake, .lingering, .closing => false,
        .preface, .fresh, .http1 => socket.exchange.?.state == .head,
        .http2 => socket.session.?.stream_count == 0,
    };
    const link = &socket.link;
    return is_unused and link.awaited != .head and !link.is_blocked and link.input.length() == 0;
}

pub const Acceptor = struct {
    doors: Doors = .{},
    /// A listener is readable in this turn.
    is_due: bool = false,
    /// When the listeners are looked at again; 0: there is no pause.
    resumes_ms: u64 = 0,
    idlest: Idlest = .{},
    share: Share(Socket) = .{},

    pub fn takeClients(self: *Acceptor, worker: *Worker) void {
        self.is_due = false;
        for (0..accepts_per_turn_max) |_| if (!self.takeOne(worker)) return;
    }

    /// Clients that completed the handshake are served; the kernel resets those left in the backlog.
    pub fn drain(self: *Acceptor, worker: *Worker) void {
        while (self.takeOne(worker)) {}
        self.doors.close();
        self.resumes_ms = 0;
    }

    /// Looks at the listeners again when the pause is over.
    pub fn goOn(self: *Acceptor, worker: *Worker) void {
        if (self.resumes_ms == 0 or worker.turn.now_ms < self.resumes_ms) return;
        self.resumes_ms = 0;
        self.doors.rewatch(worker.epoll, sys.EPOLLIN);
    }

    /// False: nobody waits, or nobody can be taken for now.
    fn takeOne(self: *Acceptor, worker: *Worker) bool {
        if (self.doors.first < 0) return false;
        var address = sys.Address{};
        const fd = self.doors.accept(&address);
        if (fd < 0) {
            const code = sys.errno();
            if (!sys.isExhausted(code)) return code != sys.errno_again;
            // Others than clients have taken the files.
            if (self.idlest.close(worker)) return true;
            // The listener stays readable, so look away for a while.
            self.doors.rewatch(worker.epoll, 0);
            self.resumes_ms = worker.turn.now_ms + accept_pause_ms;
            return false;
        }
        types.bump(&worker.turn.stats.connections_accepted, 1);
        const peer = peer_of.Peer{
            .client = .at(.from(&address), worker.turn.slab),
            .port = address.port(),
            .is_beside_http3 = self.doors.was_first,
        };
        const count = &worker.turn.shared.connection_count;
        const has_room = count.fetchAdd(1, .monotonic) < worker.options.connections_max or self.makeRoom(worker, &peer);
        if (has_room and adopt(worker, fd, &peer)) return true;
        _ = count.fetchSub(1, .monotonic);
        turnAway(worker, fd);
        return true;
    }

    fn makeRoom(self: *Acceptor, worker: *Worker, peer: *const peer_of.Peer) bool {
        if (self.idlest.close(worker)) return true;
        const newcomer = peer.client.address.network();
        const socket = self.share.pickFor(&worker.turn, &worker.sockets, newcomer) orelse return false;
        ending.closeSocket(worker, socket);
        if (socket.phase == .closing) ending.resetSocket(worker, socket);
        return true;
    }
};

fn adopt(worker: *Worker, fd: i32, peer: *const peer_of.Peer) bool {
    const socket = worker.sockets.take() orelse return false;
    const exchange = worker.exchanges.take();
    if (exchange == null or !sys.watch(worker.epoll, fd, sys.EPOLLIN, @intFromPtr(socket))) {
        if (exchange) |taken| worker.exchanges.give(taken);
        worker.sockets.give(socket);
        return false;
    }
    sys.sendWithoutDelay(fd);
    const is_preface_due = worker.options.proxy_protocol != 0 and
        peer_of.isTrusted(worker.turn.sites.trusted, &peer.client.address);
    socket.* = .{
        .descriptor = .{ .fd = fd },
        .watched = sys.EPOLLIN,
        .phase = if (is_preface_due) .preface else .fresh,
        .peer = peer.*,
        .exchange = exchange,
    };
    socket.descriptor.limitSendQueue(worker.turn.shared.buffer_budget.isUnderPressure());
    exchange.?.open(&socket.link, &socket.peer);
    socket.link.deadline_ms = worker.turn.now_ms + worker.options.idle_timeout_ms;
    types.bump(&worker.turn.stats.connections_open, 1);
    return true;
}

fn turnAway(worker: *Worker, fd: i32) void {
    types.bump(&worker.turn.stats.connections_refused, 1);
    types.bump(&worker.turn.stats.shed, 1);
    const text = hit.refusalText(&worker.turn, 503, &worker.turn.out);
    _ = sys.sendVectors(fd, &.{.{ .base = text.ptr, .length = text.len }});
    _ = sys.shutdown(fd, sys.SHUT_WR);
    // What has arrived is read, or closing would reset the connection under the answer.
    _ = sys.receive(fd, worker.inbox);
    _ = sys.close(fd);
}
