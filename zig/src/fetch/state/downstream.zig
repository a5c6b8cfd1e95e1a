//! The client side of a miss: its exchange, and the commands that write the response.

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
    /// The account that new commands are charged to.
    account: *MemoryAccount,
    /// The client's exchange, until its CLOSED event has been consumed.
    exchange: ?*Exchange,
    request_id: u64,

    /// Return the exchange of the client that is waiting for the response or receiving it.
    pub fn client(self: *const Downstream) ?*Exchange {
        const exchange = self.exchange orelse return null;
        return if (exchange.request == self.request_id) exchange else null;
    }

    pub fn command(self: *const Downstream, kind: CommandKind, bytes: []const u8) Error!*Command {
        return Command.create(self.account, kind, self.request_id, bytes) orelse error.OutOfMemory;
    }

    /// Create a write that refers to a page of the site's configuration.
    pub fn pageCommand(self: *const Downstream, page: []const u8) Error!*Command {
        const table = self.input.snapshot.table;
        return Command.createPage(self.account, self.request_id, table, page) orelse
            error.OutOfMemory;
    }

    /// Execute a response command, or discard it if there is no client.
    pub fn execute(self: *const Downstream, made: *Command) void {
        const worker = self.input.context.worker;
        if (self.exchange == null) return response_commands.discard(worker, made);
        response_commands.execute(worker, made);
    }

    /// Set the result that the response will state, if it goes to a peer.
    pub fn setPeerResult(self: *const Downstream, result: peer_protocol.Result) void {
        const exchange = self.client() orelse return;
        if (self.input.isForPeer()) exchange.from_peer.result = result;
    }
};
