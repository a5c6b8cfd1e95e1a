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
const Command = @import("../../shared/python_command.zig").Command;
const Delivery = @import("../../dictionary/delivery.zig").Delivery;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Worker = @import("../../downstream/thread_state.zig").Worker;
const Writer = @import("../../proxy/head_writer.zig").Writer;

/// What a response may still wait for.
const Wait = enum { fill_and_delta, delta, nothing };

/// Send a response command that has its object, now or when its delta exists.
pub fn send(miss: *Miss, head: *Command) void {
    sendOrHold(miss, head, .fill_and_delta);
}

/// Continue when the streaming fill of `miss` has ended. `stored` is null if it has stored nothing.
pub fn endFill(miss: *Miss, stored: ?*Object) void {
    const loop, const fill = .{ miss.loop(), miss.stage.filling };
    const held = fill.held_head;
    fill.held_head = null;
    const object = stored orelse return sendOrHold(miss, held orelse return, .nothing);
    if (held) |head| {
        // The stored object may be a compacted copy of the fill.
        loop.slab.pin(object);
        loop.slab.unpin(head.object.?);
        head.object, head.response.object = .{ object, loop.slab.handleOf(object) };
        sendOrHold(miss, head, .delta);
    } else if (fill.dictionary_network) |network| {
        const described = loop.dictionary_workspace.?.find(object) orelse return;
        jobs.retain(loop, object, described, network, null);
    }
}

/// Stop waiting for a fill that has become too large for a delta.
pub fn checkFill(miss: *Miss, object: *const Object) void {
    if (object.filled() > candidate.stored_bytes_max) endFill(miss, null);
}

fn sendOrHold(miss: *Miss, head: *Command, wait: Wait) void {
    const loop, const object = .{ miss.loop(), head.object.? };
    const exchange = miss.client() orelse return miss.execute(head);
    if (!exchange.dictionary.is_enabled or !isShared(miss, head)) return miss.execute(head);
    const request = &miss.input.snapshot.request;
    const status, const known_body = .{ head.response.status, findCompressedBody(miss) };
    var delivery = negotiation.plan(loop, exchange, request, object, status, known_body) orelse {
        return miss.execute(head);
    };
    defer delivery.deinit();
    const is_missing = delivery.body == .missing_delta;
    if (miss.stage == .filling and miss.stage.filling.object == object and wait != .delta) {
        const fill = miss.stage.filling;
        if (delivery.is_dictionary) fill.dictionary_network = exchange.client.address.network();
        // A browser renders a page while it arrives, but needs all of a script or style.
        if (is_missing and wait == .fill_and_delta and delivery.candidate.class == .asset) {
            fill.held_head = head;
            return;
        }
    } else if (is_missing and wait != .nothing and object.state() == .live) {
        if (HeldResponse.start(miss, head, &delivery)) return;
    }
    const edited, const body = apply(miss.input.context.worker, exchange, head, &delivery);
    miss.execute(edited);
    if (body) |write| miss.execute(write);
}

/// Return the body that the miss has compressed in one step and is storing, if any.
fn findCompressedBody(miss: *const Miss) ?jobs.Body {
    if (miss.stage != .filling or miss.stage.filling.source != null) return null;
    if (miss.body.encoder == null) return null;
    const stored = miss.body.complete orelse return null;
    return .{ .stored = stored, .decoded = miss.fetch.?.reading.body.items };
}

/// Whether other clients get the same object. A revalidation may have confirmed it for only one.
fn isShared(miss: *const Miss, head: *const Command) bool {
    const object = head.object.?;
    return (object.state() == .filling or object.isIndexed()) and
        (object.expires() > miss.loop().wall_s or head.response.outcome == abi_types.Outcome.stale);
}

/// Consume `head`, and return the commands to execute instead: the response, and the write of its
/// delta. If memory has run out, the response is unchanged.
fn apply(
    worker: *Worker,
    exchange: *const Exchange,
    head: *Command,
    delivery: *Delivery,
) struct { *Command, ?*Command } {
    const loop, const object = .{ &worker.loop, head.object.? };
    var out = Writer{ .buffer = &loop.dictionary_workspace.?.buffer };
    if (head.length + Delivery.added_bytes_max >= out.buffer.len) return .{ head, null };
    const body = delivery.createBody(loop, exchange, object.filled());
    delivery.writeHeaders(&out, head.data());
    const lines = out.buffer[0..out.length];
    const edited = Command.create(&loop.memory, .respond, head.request, lines) orelse {
        if (body) |write| write.destroy();
        return .{ head, null };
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
    return .{ edited, body };
}

const HeldResponse = struct {
    waiter: jobs.Waiter = .{ .wake = wake },
    worker: *Worker,
    head: *Command,
    candidate: candidate.Candidate,
    is_dictionary: bool,

    /// Queue the delta and take ownership of `head`, or return false.
    fn start(miss: *Miss, head: *Command, delivery: *const Delivery) bool {
        const loop, const exchange = .{ miss.loop(), miss.client().? };
        const self = loop.memory.allocator().create(HeldResponse) catch return false;
        self.* = .{
            .worker = miss.input.context.worker,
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
        const edited, const delta = apply(worker, exchange, head, &delivery);
        response_commands.execute(worker, edited);
        if (delta) |write| response_commands.execute(worker, write);
    }
};
