//! Accepts client connections and enforces the connection limit.
//!
//! At the limit, the longest-idle connection is closed, or else one of the heaviest client's. If
//! neither is possible, the new client gets a 503.

const std = @import("std");
const c = @import("c");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const remote_address = @import("../net/remote_address.zig");
const synthetic = @import("../proxy/synthetic.zig");
const teardown = @import("../downstream/teardown.zig");
const Listeners = @import("listeners.zig").Listeners;
const Fairness = @import("../downstream/fair_connection_eviction.zig").Fairness;
const Socket = @import("../downstream/socket.zig").Socket;
const Worker = @import("../downstream/thread_state.zig").Worker;
const EpollTag = @import("../net/epoll_tag.zig").EpollTag;
const linux = std.os.linux;

const accepts_per_iteration_max = 64;
const accept_pause_ms = 100;
/// Pause after a scan that found no idle connection, since each scan visits all of them.
const scan_pause_ms = 100;

/// A thread's longest-idle connections, collected in batches and only at the connection limit. An
/// exact LRU list would cost every cache hit writes to two other records.
const IdleCandidates = struct {
    const count_max = 64;
    const Item = struct { socket: *Socket, deadline_ms: u64 };

    /// Sorted so that the last item is closed first.
    items: [count_max]Item = undefined,
    count: usize = 0,
    next_scan_ms: u64 = 0,

    /// Close the longest-idle connection. Returns false if none is idle.
    fn close(self: *IdleCandidates, worker: *Worker) bool {
        for (0..2) |_| {
            while (self.count > 0) {
                self.count -= 1;
                const item = self.items[self.count];
                // It may have sent a request since the scan, or have one waiting to be read.
                const is_same = isIdle(item.socket) and
                    item.socket.link.deadline_ms == item.deadline_ms;
                if (!is_same or sys.hasBytes(item.socket.descriptor.fd)) continue;
                abi_types.bump(&worker.loop.stats.timeouts_idle, 1);
                teardown.closeSocket(worker, item.socket);
                // Its client is still reading the last response, so its slot is not free yet.
                if (item.socket.phase == .closing) continue;
                return true;
            }
            if (worker.loop.now_ms < self.next_scan_ms) return false;
            self.find(worker);
            if (self.count == 0) self.next_scan_ms = worker.loop.now_ms + scan_pause_ms;
        }
        return false;
    }

    fn find(self: *IdleCandidates, worker: *Worker) void {
        for (0..worker.sockets.used) |index| {
            const socket = worker.sockets.at(index);
            if (isIdle(socket)) {
                self.insert(.{ .socket = socket, .deadline_ms = socket.link.deadline_ms });
            }
        }
    }

    fn insert(self: *IdleCandidates, item: Item) void {
        var at = self.count;
        while (at > 0 and self.items[at - 1].deadline_ms < item.deadline_ms) at -= 1;
        if (self.count == count_max) {
            if (at == 0) return;
            std.mem.copyForwards(Item, self.items[0 .. at - 1], self.items[1..at]);
            at -= 1;
        } else {
            std.mem.copyBackwards(
                Item,
                self.items[at + 1 .. self.count + 1],
                self.items[at..self.count],
            );
            self.count += 1;
        }
        self.items[at] = item;
    }
};

fn isIdle(socket: *const Socket) bool {
    const is_unused = switch (socket.phase) {
        .free, .handshake, .lingering, .closing => false,
        .proxy_header, .fresh, .http1 => socket.exchange.?.state == .head,
        .http2 => socket.session.?.stream_count == 0,
    };
    const link = &socket.link;
    return is_unused and link.awaited != .head and !link.is_blocked and link.input.length() == 0;
}

pub const Acceptor = struct {
    listeners: Listeners = .{},
    /// When accepting resumes, or 0 if it is not paused.
    resumes_ms: u64 = 0,
    idle_candidates: IdleCandidates = .{},
    fairness: Fairness(Socket) = .{},

    pub fn acceptClients(self: *Acceptor, worker: *Worker) void {
        for (0..accepts_per_iteration_max) |_| {
            if (!self.acceptOne(worker)) return;
        }
    }

    /// Accept the clients that have completed the TCP handshake, and then close the listeners. The
    /// kernel resets any left in the backlog, unless another process also has the listener.
    pub fn drain(self: *Acceptor, worker: *Worker) void {
        while (self.acceptOne(worker)) {}
        self.listeners.close(worker.epoll);
        self.resumes_ms = 0;
    }

    /// Watch the listeners again if the accept pause has ended.
    pub fn resumeIfDue(self: *Acceptor, worker: *Worker) void {
        if (self.resumes_ms == 0 or worker.loop.now_ms < self.resumes_ms) return;
        self.resumes_ms = 0;
        self.listeners.rewatch(worker.epoll, linux.EPOLL.IN);
    }

    /// Accept one connection. Returns false if none is waiting or none can be accepted now.
    fn acceptOne(self: *Acceptor, worker: *Worker) bool {
        if (self.listeners.first < 0) return false;
        var address = sys.Address{};
        const fd = self.listeners.accept(&address);
        if (fd < 0) {
            const code = sys.errno();
            if (!sys.isExhausted(code)) return code != c.EAGAIN;
            // Something other than clients has used up the file descriptors.
            if (self.idle_candidates.close(worker)) return true;
            // The listener stays readable, so pause to avoid spinning.
            self.listeners.rewatch(worker.epoll, 0);
            self.resumes_ms = worker.loop.now_ms + accept_pause_ms;
            return false;
        }
        abi_types.bump(&worker.loop.stats.connections_accepted, 1);
        const peer = remote_address.Peer{
            .client = .at(.from(&address), worker.loop.slab),
            .port = address.port(),
            .is_beside_http3 = self.listeners.was_first,
            .is_node = self.listeners.was_peer_port,
        };
        const count = &worker.loop.shared.connection_count;
        const has_slot = count.fetchAdd(1, .monotonic) < worker.options.connections_max or
            self.freeSlot(worker, &peer);
        if (has_slot and adopt(worker, fd, &peer)) return true;
        _ = count.fetchSub(1, .monotonic);
        shed(worker, fd);
        return true;
    }

    fn freeSlot(self: *Acceptor, worker: *Worker, peer: *const remote_address.Peer) bool {
        if (self.idle_candidates.close(worker)) return true;
        const newcomer = peer.client.address.network();
        const socket = self.fairness.pickVictim(&worker.loop, &worker.sockets, newcomer) orelse {
            return false;
        };
        teardown.closeSocket(worker, socket);
        if (socket.phase == .closing) teardown.resetSocket(worker, socket);
        return true;
    }
};

fn adopt(worker: *Worker, fd: i32, peer: *const remote_address.Peer) bool {
    const socket = worker.sockets.take() orelse return false;
    const exchange = worker.exchanges.take();
    const tag = EpollTag.of(.client, socket);
    if (exchange == null or !sys.watch(worker.epoll, fd, linux.EPOLL.IN, tag)) {
        if (exchange) |taken| worker.exchanges.give(taken);
        worker.sockets.give(socket);
        return false;
    }
    sys.sendWithoutDelay(fd);
    const expects_proxy_header = worker.options.proxy_protocol != 0 and !peer.is_node and
        worker.loop.sites.trusted.contains(&peer.client.address);
    socket.* = .{
        .index = socket.index,
        .generation = socket.generation,
        .descriptor = .{ .fd = fd },
        .watched = linux.EPOLL.IN,
        .phase = if (expects_proxy_header) .proxy_header else .fresh,
        .peer = peer.*,
        .exchange = exchange,
        .memory = .{ .account = .{ .parent = &worker.loop.memory } },
        .link = .{ .carrier = .socket, .memory = &socket.memory.account },
    };
    socket.memory.account.charge(Socket.record_bytes);
    socket.descriptor.limitSendQueue(worker.loop.shared.buffer_budget.isUnderPressure());
    exchange.?.open(&socket.link, &socket.peer);
    socket.link.deadline_ms = worker.loop.now_ms + worker.options.idle_timeout_ms;
    abi_types.bump(&worker.loop.stats.connections_open, 1);
    if (peer.is_node) worker.loop.shared.cluster.count(.connections_opened, 1);
    return true;
}

fn shed(worker: *Worker, fd: i32) void {
    abi_types.bump(&worker.loop.stats.connections_refused, 1);
    abi_types.bump(&worker.loop.stats.shed, 1);
    const text = synthetic.formatRejection(&worker.loop, 503, true, &worker.loop.out);
    _ = sys.sendVectors(fd, &.{.{ .base = text.ptr, .len = text.len }});
    _ = sys.os.shutdown(fd, linux.SHUT.WR);
    // Read pending input, or close() would send a reset and discard the response.
    _ = sys.receive(fd, worker.inbox);
    _ = sys.os.close(fd);
}
