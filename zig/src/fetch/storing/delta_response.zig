//! Applies dictionary compression (dictionary/negotiation.zig) to the stored response of a miss,
//! and holds the response back while its delta is created.
//!
//! A held response does not belong to its miss, which finishes as usual and releases its locks.

const abi_types = @import("../../shared/abi_types.zig");
const candidate = @import("../../dictionary/candidate.zig");
const jobs = @import("../../dictionary/jobs.zig");
const memory_account = @import("../../memory_account.zig");
const negotiation = @import("../../dictionary/negotiation.zig");
const request_events = @import("../../proxy/request_events.zig");
const response_commands = @import("../../downstream/response_commands.zig");
const CacheFill = @import("cache_fill.zig").CacheFill;
const Command = @import("../../shared/python_command.zig").Command;
const Delivery = @import("../../dictionary/delivery.zig").Delivery;
const Downstream = @import("../state/downstream.zig").Downstream;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Input = @import("../state/input.zig").Input;
const Object = @import("../../arena/object_layout.zig").Object;
const Worker = @import("../../downstream/thread_state.zig").Worker;
const Writer = @import("../../proxy/head_writer.zig").Writer;

/// What a response may still wait for.
const Wait = enum { fill_and_delta, delta, nothing };

/// The commands that the caller must execute now, in this order. Both are null if there is nothing
/// to send, as while the response is held.
pub const Commands = struct { head: ?*Command = null, delta: ?*Command = null };

/// Take a response command that has its object. `fill` is the one that the miss is running, if any.
pub fn begin(downstream: *const Downstream, fill: ?*CacheFill, head: *Command) Commands {
    return applyOrHold(downstream, fill, head, .fill_and_delta);
}

/// Continue when a streaming fill has ended. `stored` is null if it has stored nothing.
pub fn endFill(downstream: *const Downstream, fill: *CacheFill, stored: ?*Object) Commands {
    const loop = downstream.input.loop();
    const held = fill.held_head;
    fill.held_head = null;
    const object = stored orelse
        return applyOrHold(downstream, fill, held orelse return .{}, .nothing);
    if (held) |head| {
        // The stored object may be a compacted copy of the fill.
        loop.slab.pin(object);
        loop.slab.unpin(head.object.?);
        head.object, head.response.object = .{ object, loop.slab.handleOf(object) };
        return applyOrHold(downstream, fill, head, .delta);
    }
    if (fill.dictionary_network) |network| {
        const described = loop.dictionary_workspace.?.find(object) orelse return .{};
        jobs.retain(loop, object, described, network, null);
    }
    return .{};
}

/// Stop waiting for a fill that has become too large for a delta.
pub fn checkFill(downstream: *const Downstream, fill: *CacheFill) Commands {
    if (fill.object.?.filled() <= candidate.stored_bytes_max) return .{};
    return endFill(downstream, fill, null);
}

fn applyOrHold(
    downstream: *const Downstream,
    running: ?*CacheFill,
    head: *Command,
    wait: Wait,
) Commands {
    const input = downstream.input;
    const loop, const object = .{ input.loop(), head.object.? };
    const unchanged = Commands{ .head = head };
    const exchange = downstream.client() orelse return unchanged;
    if (!exchange.dictionary.is_enabled or !isShared(input, head)) return unchanged;
    const request, const status = .{ &input.snapshot.request, head.response.status };
    const known_body = if (running) |fill| findCompressedBody(fill) else null;
    var delivery = negotiation.plan(loop, exchange, request, object, status, known_body) orelse
        return unchanged;
    defer delivery.deinit();
    const is_missing = delivery.body == .missing_delta;
    if (running != null and running.?.object == object and wait != .delta) {
        const fill = running.?;
        if (delivery.is_dictionary) fill.dictionary_network = exchange.client.address.network();
        // A browser renders a page while it arrives, but needs all of a script or style.
        if (is_missing and wait == .fill_and_delta and delivery.candidate.class == .asset) {
            fill.held_head = head;
            return .{};
        }
    } else if (is_missing and wait != .nothing and object.state() == .live) {
        if (HeldResponse.start(input.context.worker, exchange, head, &delivery)) return .{};
    }
    return apply(input.context.worker, exchange, head, &delivery);
}

/// Return the body of a fill if it has been compressed in one step.
fn findCompressedBody(fill: *const CacheFill) ?jobs.Body {
    if (fill.source != null or fill.body.encoder == null) return null;
    const stored = fill.body.complete orelse return null;
    return .{ .stored = stored, .decoded = fill.fetch.reading.body.items };
}

/// Whether other clients get the same object. A revalidation may have confirmed it for only one.
fn isShared(input: *const Input, head: *const Command) bool {
    const object = head.object.?;
    return (object.state() == .filling or object.isIndexed()) and
        (object.expires() > input.loop().wall_s or
            head.response.outcome == abi_types.Outcome.stale);
}

/// Consume `head`, and return the commands to execute instead: the response, and the write of its
/// delta. If memory has run out, the response is unchanged.
fn apply(
    worker: *Worker,
    exchange: *const Exchange,
    head: *Command,
    delivery: *Delivery,
) Commands {
    const loop, const object = .{ &worker.loop, head.object.? };
    var out = Writer{ .buffer = &loop.dictionary_workspace.?.buffer };
    if (head.length + Delivery.added_bytes_max >= out.buffer.len) return .{ .head = head };
    const body = delivery.createBody(loop, exchange, object.filled());
    delivery.writeHeaders(&out, head.data());
    const lines = out.buffer[0..out.length];
    const edited = Command.create(&loop.memory, .respond, head.request, lines) orelse {
        if (body) |write| write.destroy();
        return .{ .head = head };
    };
    edited.response = head.response;
    head.destroy();
    if (body) |write| {
        // Executing the head may close the connection.
        loop.memory.adopt(write);
        loop.slab.unpin(object);
        edited.response.length = write.length;
        edited.response.flags |= abi_types.ResponseFlag.more;
    } else {
        edited.object = object;
    }
    return .{ .head = edited, .delta = body };
}

const HeldResponse = struct {
    waiter: jobs.Waiter = .{ .wake = wake },
    worker: *Worker,
    head: *Command,
    candidate: candidate.Candidate,
    is_dictionary: bool,

    /// Queue the delta and take ownership of `head`, or return false.
    fn start(worker: *Worker, exchange: *Exchange, head: *Command, delivery: *const Delivery) bool {
        const loop = &worker.loop;
        const self = loop.memory.allocator().create(HeldResponse) catch return false;
        self.* = .{
            .worker = worker,
            .head = head,
            .candidate = delivery.candidate.*,
            .is_dictionary = delivery.is_dictionary,
        };
        const network = exchange.client.address.network();
        const offer = exchange.dictionary.offer.?;
        const task = jobs.Task.start(loop, head.object.?, &self.candidate, network, offer) orelse {
            memory_account.free(self);
            return false;
        };
        task.waiter = &self.waiter;
        loop.memory.adopt(head);
        return true;
    }

    fn wake(waiter: *jobs.Waiter) void {
        const self: *HeldResponse = @alignCast(@fieldParentPtr("waiter", waiter));
        defer memory_account.free(self);
        const worker, const head = .{ self.worker, self.head };
        const exchange = worker.exchanges.find(request_events.indexOf(head.request)).?;
        if (exchange.request != head.request) return response_commands.discard(worker, head);

        const loop = &worker.loop;
        const body = negotiation.findDelta(loop, exchange.dictionary.offer.?, head.object.?);
        var delivery = Delivery{
            .candidate = &self.candidate,
            .is_dictionary = self.is_dictionary,
            .body = body,
        };
        defer delivery.deinit();
        abi_types.bump(&loop.stats.deltas_declined, @intFromBool(body == .missing_delta));
        const commands = apply(worker, exchange, head, &delivery);
        response_commands.execute(worker, commands.head.?);
        if (commands.delta) |write| response_commands.execute(worker, write);
    }
};
