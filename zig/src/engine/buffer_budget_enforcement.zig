//! Enforcement of the buffer budget, `Options.buffer_bytes_max`: one limit for all memory that
//! clients make a node hold.
//!
//! Heap memory is charged to an account when it is allocated (memory_account.zig). Kernel socket
//! queues, for which a cgroup is charged too, can only be sampled. Each thread checks the sum after
//! an interval, or earlier if its account has grown or enough bytes have moved.
//!
//! The socket queues also have a budget of their own, `Options.socket_bytes_max`, because the
//! kernel limits them for the whole host. The rules below apply to the fuller of the two budgets.
//!
//! Above half of the budget the engine is under pressure and reduces windows and read-ahead. Above
//! the budget it ends owners of memory in this order (shared/limits/buffer_ranking.zig):
//!
//! 1. Misses that no client needs.
//! 2. Connections of clients that hold at least a quarter of the budget, the slowest first.
//!    Unfinished handshakes and request heads rank like such a client if together they hold half.
//! 3. All others, the slowest first, so that many addresses do not help an attacker.
//!
//! Cached objects that unread responses pin are not buffers; slow_reader_pin_limit.zig limits them.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const teardown = @import("../downstream/teardown.zig");
const Atomic = std.atomic.Value;
const fetch_phases = @import("../fetch/phases.zig");
const BufferBudget = @import("../shared/limits/buffer_budget.zig").BufferBudget;
const Http3Session = @import("../http3/session.zig").Session;
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const MemoryOwner = @import("../net/memory_owner.zig").MemoryOwner;
const Miss = @import("../fetch/miss.zig").Miss;
const Rank = @import("../shared/limits/buffer_ranking.zig").Rank;
const Ranking = @import("../shared/limits/buffer_ranking.zig").Ranking;
const Sample = @import("../net/memory_owner.zig").Sample;
const Socket = @import("../downstream/socket.zig").Socket;
const Thread = @import("event_loop.zig").Thread;

/// The interval grows with the number of connections, so that measuring takes about 1% of a thread
/// at most.
const interval_ms = 100;
const connections_per_interval = 1024;
/// The kernel is queried about a silent socket in one of this many rounds: it may hold out-of-order
/// segments.
const silent_rounds = 16;

/// The accounts of an idle connection and of a waiting miss are usually smaller than this.
const idle_connection_bytes = 128 << 10;
const idle_miss_bytes = 32 << 10;

/// The ranking sums all unfinished handshakes and request heads under this client hash.
const partial_heads = 0;

/// RFC 9114 section 8.1.
const h3_excessive_load = 0x107;

const Owner = union(enum) {
    miss: *Miss,
    tcp: *Socket,
    quic: *Http3Session,

    fn memory(self: Owner) *MemoryOwner {
        return switch (self) {
            inline else => |owner| &owner.memory,
        };
    }

    /// Identify the client of a connection. A proxy or a node has many clients, and returns null.
    fn clientHash(self: Owner, loop: *const LoopContext) ?u64 {
        const peer = switch (self) {
            .miss => return null,
            .tcp => |socket| &socket.peer,
            .quic => |session| &session.parent.peer,
        };
        if (peer.is_node or loop.sites.trusted.contains(&peer.client.address)) return null;
        return peer.client.hash;
    }

    fn end(self: Owner, thread: *Thread) void {
        switch (self) {
            .miss => |miss| return fetch_phases.cancel(miss),
            .tcp => |socket| teardown.resetSocket(&thread.worker, socket),
            .quic => |session| session.close(h3_excessive_load),
        }
        abi_types.bump(&thread.worker.loop.stats.buffer_drops, 1);
    }
};

/// Iterates over the misses of a thread, and then its connections. None may end meanwhile.
const Owners = struct {
    thread: *Thread,
    miss_node: ?*std.DoublyLinkedList.Node,
    socket_index: usize = 0,
    session_index: usize = 0,

    fn of(thread: *Thread) Owners {
        return .{ .thread = thread, .miss_node = thread.misses.all.first };
    }

    fn next(self: *Owners) ?Owner {
        if (self.miss_node) |node| {
            self.miss_node = node.next;
            return .{ .miss = @alignCast(@fieldParentPtr("in_all", node)) };
        }
        const sockets = &self.thread.worker.sockets;
        while (self.socket_index < sockets.used) {
            const socket = sockets.at(self.socket_index);
            self.socket_index += 1;
            if (socket.phase != .free) return .{ .tcp = socket };
        }
        const alarms = (self.thread.quic.load(.acquire) orelse return null).timers.items.items;
        if (self.session_index == alarms.len) return null;
        self.session_index += 1;
        return .{ .quic = Http3Session.ofAlarm(alarms[self.session_index - 1]) };
    }
};

const Candidate = struct {
    owner: Owner,
    rank: Rank,

    fn isAbove(_: void, a: Candidate, b: Candidate) bool {
        return a.rank.isAbove(b.rank);
    }
};

/// Return the part of the budget that is in use. Any thread may call this.
pub fn usedBytes(budget: *const BufferBudget, threads: []const *Thread) u64 {
    var sum = budget.messages.usedBytes() + budget.image_bytes.load(.monotonic);
    for (threads) |thread| sum += ownBytes(thread);
    return sum;
}

/// A budget, and how much of it is in use.
const Usage = struct {
    used: u64,
    bytes_max: u64,

    fn ofAll(thread: *const Thread) Usage {
        const budget = &thread.engine.shared.buffer_budget;
        return .{ .used = usedBytes(budget, thread.engine.threads), .bytes_max = budget.bytes_max };
    }

    fn ofSockets(thread: *const Thread) Usage {
        var used: u64 = 0;
        for (thread.engine.threads) |each| used += each.budget.kernel_bytes.load(.monotonic);
        return .{ .used = used, .bytes_max = thread.worker.options.socket_bytes_max };
    }

    fn ofFullerBudget(thread: *const Thread) Usage {
        const all = ofAll(thread);
        const sockets = ofSockets(thread);
        const is_sockets =
            @as(u128, sockets.used) * all.bytes_max > @as(u128, all.used) * sockets.bytes_max;
        return if (is_sockets) sockets else all;
    }

    /// Return how many bytes may move before this budget must be checked again.
    fn findHeadroom(self: Usage, is_under_pressure: bool) u64 {
        const threshold = if (is_under_pressure) self.bytes_max else self.bytes_max / 2;
        return @max(threshold -| self.used, self.bytes_max / 8);
    }
};

fn ownBytes(thread: *const Thread) u64 {
    return thread.worker.loop.memory.usedBytes() + thread.budget.kernel_bytes.load(.monotonic);
}

pub const BudgetEnforcer = struct {
    due_ms: u64 = 0,
    due_traffic_bytes: u64 = 0,
    due_heap_bytes: u64 = 0,
    /// The largest size of the account since the heap was last trimmed.
    peak_heap_bytes: u64 = 0,
    round: usize = 0,

    // Other threads use the remaining fields.
    /// Whether another thread has found the budget exceeded.
    is_requested: Atomic(bool) = .init(false),
    kernel_bytes: Atomic(u64) = .init(0),
    /// Updated only under pressure, and empty otherwise.
    ranking: Ranking = .{},
    /// The bytes that the thread held when it published `ranking`.
    ranked_bytes: Atomic(u64) = .init(0),

    /// Check the budget if that is due. It may end any connection or miss, so call it only between
    /// two events.
    pub inline fn runIfDue(self: *BudgetEnforcer, thread: *Thread) void {
        const loop = &thread.worker.loop;
        if (loop.now_ms >= self.due_ms or loop.memory.usedBytes() > self.due_heap_bytes or
            trafficBytes(thread) >= self.due_traffic_bytes or self.is_requested.load(.monotonic))
        {
            self.run(thread);
            while (loop.local_events.first != null) self.run(thread);
        }
    }

    /// Whether the thread may sleep without another check, once it has no connections.
    pub fn isSettled(self: *const BudgetEnforcer) bool {
        return self.kernel_bytes.raw == 0 and self.ranked_bytes.raw == 0;
    }

    fn trimHeap(self: *BudgetEnforcer) void {
        sys.trimHeap();
        self.peak_heap_bytes = 0;
    }

    /// Return the size to which the thread's account may grow until the next check.
    fn nextHeapBytes(thread: *const Thread) u64 {
        const step_bytes = thread.worker.options.buffer_bytes_max / 8 / thread.engine.threads.len;
        return thread.worker.loop.memory.usedBytes() + step_bytes;
    }

    fn trafficBytes(thread: *const Thread) u64 {
        const stats = &thread.worker.loop.stats;
        return stats.bytes_sent + stats.bytes_received + thread.fetches.received_bytes;
    }

    noinline fn run(self: *BudgetEnforcer, thread: *Thread) void {
        const loop = &thread.worker.loop;
        const threads = thread.engine.threads;
        const budget = &loop.shared.buffer_budget;
        const was_requested = self.is_requested.swap(false, .monotonic);
        var usage = self.sample(thread);
        if (usage.used > usage.bytes_max / 2) {
            budget.under_pressure.store(true, .monotonic);
        } else if (usage.used < usage.bytes_max / 4 and budget.isUnderPressure()) {
            // Freed heap memory would otherwise stay charged to the cgroup, and kernel buffers
            // cannot reuse it.
            if (budget.under_pressure.swap(false, .monotonic)) self.trimHeap();
        }
        if (budget.isUnderPressure()) {
            // The misses of a closed connection may continue, and are then first in the next round.
            while (self.reclaim(thread) catch false) usage = self.sample(thread);
            // malloc keeps what one thread has freed from the others.
            const freed_bytes = self.peak_heap_bytes -| loop.memory.usedBytes();
            if (freed_bytes > budget.bytes_max / 2 / threads.len) self.trimHeap();
        } else if (self.ranked_bytes.swap(0, .monotonic) != 0) {
            Ranking.publish(&.{}, &self.ranking);
        }
        if (usage.used > usage.bytes_max and !was_requested) for (threads) |other| {
            if (other == thread) continue;
            other.budget.is_requested.store(true, .monotonic);
            other.commands.wake();
        };
        limitSendQueues(thread);
        const headroom = @min(
            Usage.ofAll(thread).findHeadroom(budget.isUnderPressure()),
            Usage.ofSockets(thread).findHeadroom(budget.isUnderPressure()),
        );
        self.due_traffic_bytes = trafficBytes(thread) + headroom / threads.len;
        self.due_heap_bytes = nextHeapBytes(thread);
        self.due_ms = loop.now_ms +
            interval_ms * (1 + loop.stats.connections_open / connections_per_interval);
    }

    /// Sample the kernel queues and data rates of this thread. Returns the node's usage.
    fn sample(self: *BudgetEnforcer, thread: *Thread) Usage {
        const loop = &thread.worker.loop;
        // Pending events have no owner yet, and may end a miss. One read can start many misses, so
        // they get a limited amount of memory per check.
        const heap_bytes_max = nextHeapBytes(thread);
        while (loop.memory.usedBytes() <= heap_bytes_max) {
            if (!fetch_phases.processEvent(&thread.misses)) break;
        }
        self.peak_heap_bytes = @max(self.peak_heap_bytes, loop.memory.usedBytes());
        self.round +%= 1;
        var kernel_bytes: u64 = 0;
        var owners = Owners.of(thread);
        while (owners.next()) |owner| switch (owner) {
            .miss => |miss| kernel_bytes += sampleMiss(miss),
            .tcp => |socket| {
                const is_due = (self.round +% socket.index) % silent_rounds == 0;
                kernel_bytes += sampleSocket(socket, loop.now_ms, is_due);
            },
            .quic => |session| {
                var taken = takeSample(&session.memory, idle_connection_bytes, 0);
                taken.has_partial_head = session.partial_bytes > 0;
                session.memory.record(taken, session.parent.moved, loop.now_ms);
            },
        };
        self.kernel_bytes.store(kernel_bytes, .monotonic);
        return .ofFullerBudget(thread);
    }

    /// Publish the ranking, and free this thread's part of any excess. Returns whether an owner has
    /// ended.
    fn reclaim(self: *BudgetEnforcer, thread: *Thread) error{OutOfMemory}!bool {
        const threads = thread.engine.threads;
        var own, var others = [_]Ranking{ .{}, .{} };
        // Memory that another thread has not ranked yet may rank above everything here.
        var unranked_bytes: u64 = 0;
        for (threads) |other| {
            if (other == thread) continue;
            others.merge(&other.budget.ranking);
            unranked_bytes += ownBytes(other) -| other.budget.ranked_bytes.load(.monotonic);
        }
        const usage = Usage.ofFullerBudget(thread);
        const used, const bytes_max = .{ usage.used, usage.bytes_max };
        var candidates = try rankOwners(thread, &own, &others, bytes_max);
        defer candidates.deinit(sys.allocator);
        own.publish(&self.ranking);
        self.ranked_bytes.store(@max(ownBytes(thread), 1), .monotonic);
        if (used <= bytes_max) return false;

        // Freeing an eighth more than necessary avoids sorting in every check.
        const target = bytes_max - bytes_max / 8;
        // Far above the budget, a thread with more than its part does not wait for the others.
        const overdue_bytes = @min(
            used -| (bytes_max + bytes_max / 4),
            own.totalBytes() -| target / threads.len,
        );
        const share = own.shareOf(&others, used - target -| unranked_bytes, bytes_max / 4);
        var excess = @max(share, overdue_bytes);
        if (excess == 0) return false;
        std.mem.sortUnstable(Candidate, candidates.items, {}, Candidate.isAbove);
        for (candidates.items) |candidate| {
            // A lower level is affected only if the budget is still exceeded afterward.
            if (excess == 0 or candidate.rank.level != candidates.items[0].rank.level) break;
            excess -|= candidate.owner.memory().sample.bytes;
            candidate.owner.end(thread);
        }
        return candidates.items.len > 0;
    }
};

/// Return the owners that this thread could end, and add them to `own`.
fn rankOwners(
    thread: *Thread,
    own: *Ranking,
    others: *const Ranking,
    bytes_max: u64,
) error{OutOfMemory}!std.ArrayList(Candidate) {
    const loop = &thread.worker.loop;
    var candidates: std.ArrayList(Candidate) = .empty;
    errdefer candidates.deinit(sys.allocator);
    var owners = Owners.of(thread);
    while (owners.next()) |owner| {
        var rank = Rank{ .level = 0, .slowness = owner.memory().slowness() };
        if (owner == .miss) {
            if (owner.miss.hasClient() or owner.miss.is_cancelled) continue;
            if (!owner.miss.servesOthers()) rank.level = Rank.level_without_client;
        }
        const sample = owner.memory().sample;
        if (owner.clientHash(loop)) |hash| own.addClient(hash, sample.bytes);
        if (sample.has_partial_head) own.addClient(partial_heads, sample.bytes);
        try candidates.append(sys.allocator, .{ .owner = owner, .rank = rank });
    }
    // In a flood from many addresses, each of them is too new to rank above a download.
    const partial_bytes = own.clientBytes(partial_heads) + others.clientBytes(partial_heads);
    const is_flood = partial_bytes >= bytes_max / 2;
    for (candidates.items) |*candidate| {
        if (candidate.owner.clientHash(loop)) |hash| {
            const bytes = own.clientBytes(hash) + others.clientBytes(hash);
            candidate.rank.level = Rank.levelOf(bytes, bytes_max);
        }
        if (is_flood and candidate.owner.memory().sample.has_partial_head) {
            candidate.rank.level = @max(candidate.rank.level, 1);
        }
        own.addRank(candidate.rank, candidate.owner.memory().sample.bytes);
    }
    return candidates;
}

/// A backlogged socket keeps the lower limit after the pressure ends, or all of them would fill up
/// again at once.
fn limitSendQueues(thread: *Thread) void {
    const is_under_pressure = thread.engine.shared.buffer_budget.isUnderPressure();
    for (0..thread.worker.sockets.used) |index| {
        const socket = thread.worker.sockets.at(index);
        if (!socket.isOpen()) continue;
        if (is_under_pressure or !socket.memory.sample.isBacklogged()) {
            socket.descriptor.limitSendQueue(is_under_pressure);
        }
    }
}

fn takeSample(owner: *MemoryOwner, idle_bytes: u64, kernel_bytes: u64) Sample {
    const heap_bytes = owner.account.usedBytes();
    var sample = Sample{
        .bytes = heap_bytes + kernel_bytes,
        .buffered_bytes = (heap_bytes -| idle_bytes) + kernel_bytes,
    };
    sample.add(owner.misses);
    owner.misses = .{};
    return sample;
}

/// Sample a miss, and add it to its client's connection. Returns the bytes in its kernel queues.
fn sampleMiss(miss: *Miss) u64 {
    const kernel_bytes = if (miss.originSocket()) |fd| sys.queuedMemory(fd).total() else 0;
    const sample = takeSample(&miss.memory, idle_miss_bytes, kernel_bytes);
    if (miss.client()) |exchange| {
        const connection: *MemoryOwner = @fieldParentPtr("account", exchange.link.memory);
        connection.misses.add(sample);
    }
    const received_bytes = if (miss.fetch) |fetch| fetch.received_bytes else 0;
    miss.memory.record(sample, received_bytes, miss.loop().now_ms);
    return kernel_bytes;
}

/// Returns the bytes in the socket's kernel queues.
fn sampleSocket(socket: *Socket, now_ms: u64, always_queries_kernel: bool) u64 {
    const owner = &socket.memory;
    const descriptor = &socket.descriptor;
    var transferred_bytes = descriptor.received + descriptor.handed_to_kernel;
    const is_dispatched = if (socket.exchange) |exchange| exchange.request != 0 else false;
    const is_idle = owner.sample.buffered_bytes == 0 and !is_dispatched and !socket.link.is_blocked;
    var kernel_bytes: u64 = 0;
    if (always_queries_kernel or !is_idle or transferred_bytes != owner.transferred_bytes) {
        const queues = sys.queuedMemory(descriptor.fd);
        kernel_bytes = queues.total();
        if (queues.send_bytes > 0) transferred_bytes = descriptor.moved();
    }
    var sample = takeSample(owner, idle_connection_bytes, kernel_bytes);
    sample.has_partial_head = socket.link.awaited == .head;
    owner.record(sample, transferred_bytes, now_ms);
    return kernel_bytes;
}
