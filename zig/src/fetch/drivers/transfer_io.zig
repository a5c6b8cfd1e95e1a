//! The I/O that a slice transfer may do through its miss: writing to the client, reading the
//! body from the origin or a peer, and running a job. The type is opaque, so the rest of the miss
//! is out of reach.

const upstream_fetch = @import("../../upstream/fetch.zig");
const phases = @import("../phases.zig");
const cache_fill = @import("../storing/cache_fill.zig");
const peer_client = @import("peer_client.zig");
const BodyFilter = @import("../body_filter.zig").BodyFilter;
const Command = @import("../../shared/python_command.zig").Command;
const Error = @import("../miss.zig").Error;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Job = @import("../../shared/thread_pool.zig").Job;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Transfer = @import("../slices/transfer.zig").Transfer;

pub const TransferIo = opaque {
    pub fn of(miss: *Miss) *TransferIo {
        return @ptrCast(miss);
    }

    fn owner(self: *TransferIo) *Miss {
        return @ptrCast(@alignCast(self));
    }

    // ------------------------------------------------------------ the client

    pub fn client(self: *TransferIo) ?*const Exchange {
        return self.owner().client();
    }

    pub fn createWrite(self: *TransferIo, bytes: []const u8) Error!*Command {
        return self.owner().command(.write, bytes);
    }

    pub fn execute(self: *TransferIo, command: *Command) void {
        self.owner().execute(command);
    }

    /// Start the response. A peer also gets what is stored with the manifest.
    pub fn sendHead(self: *TransferIo, head: *Command, manifest: *Object) void {
        const miss = self.owner();
        peer_client.setResult(miss, .plain);
        if (miss.multipart.len == 0) head.manifest = manifest;
        miss.execute(head);
    }

    // ------------------------------------------------------------ the origin's body

    pub fn openBody(self: *TransferIo, scratch: *Scratch, length: u64) Error!void {
        const miss = self.owner();
        miss.body.deinit();
        miss.body.length = length;
        try miss.body.verifyDigest(miss, scratch);
    }

    pub fn body(self: *TransferIo) *const BodyFilter {
        return &self.owner().body;
    }

    /// Replace the output of `body` with the bytes that have arrived since the last call.
    pub fn readBody(self: *TransferIo) void {
        const miss = self.owner();
        miss.fetch.?.window = if (miss.loop().shared.buffer_budget.isUnderPressure())
            upstream_fetch.window_bytes_first
        else
            upstream_fetch.window_bytes;
        miss.body.clearOutput();
        miss.body.read(miss);
        if (miss.body.state != .open) miss.releaseOriginSlot();
    }

    pub fn isBodyFromPeer(self: *TransferIo) bool {
        return self.owner().peer.source != null;
    }

    pub fn isBodyIntact(self: *TransferIo) bool {
        return cache_fill.isBodyIntact(self.owner());
    }

    /// End the fetch, if there is one.
    pub fn closeBody(self: *TransferIo) void {
        const miss = self.owner();
        miss.body.deinit();
        miss.endFetch();
        if (miss.origin.attempts) |*attempts| attempts.cancel();
    }

    // ------------------------------------------------------------ the thread pool

    /// Whether a job may start. It may not while a request to the origin awaits its response.
    pub fn maySubmit(self: *TransferIo) bool {
        return self.owner().stage == .slicing;
    }

    /// Suspend the miss until `run` has been called with `Transfer.job` in the thread pool.
    pub fn submit(self: *TransferIo, run: *const fn (*Job) void) void {
        const miss = self.owner();
        const job = &miss.slices.transfer.?.job;
        job.* = .{ .run = run, .done = endJob };
        miss.enqueue(&miss.input.context.writing);
        miss.loop().submit(job);
    }

    fn endJob(job: *Job) void {
        const miss = Transfer.of(job).io.owner();
        miss.dequeue();
        phases.advance(miss);
    }
};
