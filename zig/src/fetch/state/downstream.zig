//! The client side of a miss: the client's request in progress (its `Exchange`), and the commands
//! with which the miss writes the response to it.

const peer_protocol = @import("../../http/peer_protocol.zig");
const response_commands = @import("../../downstream/response_commands.zig");
const Command = @import("../../shared/python_command.zig").Command;
const CommandKind = @import("../../shared/python_command.zig").Kind;
const Error = @import("error.zig").Error;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Input = @import("input.zig").Input;
const MemoryAccount = @import("../../memory_account.zig").MemoryAccount;

pub const Downstream = struct {
    input: *const Input,
    /// The memory account to which the response's buffers are charged, so that they count toward
    /// the node's limit on buffered data.
    account: *MemoryAccount,
    /// The state of the client's request on its connection. It is null for a background fetch, and
    /// after the miss has processed the CLOSED event, which reports that the request has ended.
    exchange: ?*Exchange,
    request_id: u64,

    /// Return the state of the client's request, if the client is still waiting for the response or
    /// receiving it. Returns null if there is no client, or if it has left.
    pub fn client(self: *const Downstream) ?*Exchange {
        const exchange = self.exchange orelse return null;
        return if (exchange.request == self.request_id) exchange else null;
    }

    pub fn command(self: *const Downstream, kind: CommandKind, bytes: []const u8) Error!*Command {
        return Command.create(self.account, kind, self.request_id, bytes) orelse error.OutOfMemory;
    }

    /// Create a command that sends a body from the site's configuration, such as a custom error
    /// page, to the client. The command refers to the bytes instead of copying them.
    pub fn pageCommand(self: *const Downstream, page: []const u8) Error!*Command {
        const table = self.input.snapshot.table;
        return Command.createPage(self.account, self.request_id, table, page) orelse
            error.OutOfMemory;
    }

    /// Pass a command, such as "send these headers" or "write these bytes", to the client's
    /// connection. It is discarded if there is no client.
    pub fn execute(self: *const Downstream, made: *Command) void {
        const worker = self.input.context.worker;
        if (self.exchange == null) return response_commands.discard(worker, made);
        response_commands.execute(worker, made);
    }

    /// If the client is another node, set the result that the response reports to it in the peer
    /// protocol's header, such as `declined` or `uncacheable`. Does nothing for other clients.
    pub fn setPeerResult(self: *const Downstream, result: peer_protocol.Result) void {
        const exchange = self.client() orelse return;
        if (self.input.isForPeer()) exchange.from_peer.result = result;
    }
};
