//! Commands from Python to an engine thread, one allocated queue node per call.
//!
//! A node holds a copy of its data, with space for chunk framing on both sides.
//! downstream/response_commands.zig executes commands.

const std = @import("std");
const abi_types = @import("abi_types.zig");
const memory_account = @import("../memory_account.zig");
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Node = @import("queue.zig").Node;
const Object = @import("../slab/slab.zig").Object;
const Table = @import("../rules/site_table.zig").Table;

pub const Kind = enum(u8) {
    inform,
    read,
    /// Set the reason that the access log shows for the following response.
    log_reason,
    respond,
    write,
    finish,
    abort,
    /// Resume reading the request body, because BODY events were freed after the limit was reached.
    resume_body,
    /// Wake fill waiters. The thread's bitmask says which.
    wake,
    /// Apply a fetch command to the fetch whose ID is in `request`.
    fetch,
    /// Reply to the query whose ID is in `request`.
    reply,
    /// Accept connections of other nodes on the listening socket in `count`.
    listen_for_peers,
    /// Start a background fetch, whose ID is in `request`.
    background,
};

/// Longest chunk header: 16 hex digits and CRLF. `suffix_bytes` is for the CRLF after the data.
const prefix_bytes = 18;
const suffix_bytes = 2;

pub const Command = struct {
    node: Node = .{},
    kind: Kind,
    request: u64,
    /// For `read`: bytes granted.
    count: u64 = 0,
    status: u16 = 0,
    fetch_command: abi_types.FetchCommand = .close,
    /// For `write`: whether this ends the body.
    is_last: bool = false,
    /// Whether the origin has made a response for the URL in the cache key, not for the client's.
    is_for_key: bool = false,
    response: abi_types.Response = undefined,
    /// For a miss's HTTP/1.x response: a complete small body, copied after the headers.
    inline_body: []const u8 = "",
    /// The body object of a response or write, pinned by the calling thread.
    object: ?*Object = null,
    handle: u64 = 0,
    /// For a response whose body follows from slices: their manifest. The caller pins it.
    manifest: ?*Object = null,
    /// For an object write: its start offset, and the bytes sent so far.
    offset: u64 = 0,
    taken: u64 = 0,
    /// Length of the copied data that follows the node, or of the object range.
    length: usize = 0,
    framed_at: usize = 0,
    framed_end: usize = 0,
    following: ?*Command = null,
    /// For a write: bytes of a retained site table, in place of copied data.
    page: ?struct { table: *Table, bytes: [*]const u8 } = null,

    pub fn create(account: *MemoryAccount, kind: Kind, request: u64, bytes: []const u8) ?*Command {
        const size = @sizeOf(Command) + prefix_bytes + bytes.len + suffix_bytes;
        const self: *Command = @ptrCast((account.allocate(size) orelse return null).ptr);
        self.* = .{ .kind = kind, .request = request, .length = bytes.len };
        @memcpy(self.area()[prefix_bytes..][0..bytes.len], bytes);
        return self;
    }

    /// Create a write that refers to a configured page. Its response must have a declared length.
    pub fn createPage(
        account: *MemoryAccount,
        request: u64,
        table: *const Table,
        page: []const u8,
    ) ?*Command {
        const self = create(account, .write, request, "") orelse return null;
        self.page = .{ .table = table.retain(), .bytes = page.ptr };
        self.length = page.len;
        return self;
    }

    /// Create a write without body bytes, for the chunk framing around an object range.
    pub fn createFraming(account: *MemoryAccount, text: []const u8) ?*Command {
        const self = create(account, .write, 0, "") orelse return null;
        @memcpy(self.area()[0..text.len], text);
        self.framed_end = text.len;
        return self;
    }

    pub fn destroy(self: *Command) void {
        if (self.page) |page| page.table.release();
        memory_account.free(self);
    }

    fn area(self: *Command) []u8 {
        std.debug.assert(self.page == null);
        const start: [*]u8 = @ptrCast(self);
        return start[@sizeOf(Command)..][0 .. prefix_bytes + self.length + suffix_bytes];
    }

    pub fn data(self: *Command) []const u8 {
        return self.area()[prefix_bytes..][0..self.length];
    }

    /// Add chunk framing around the data if `is_chunked`.
    pub fn frameAs(self: *Command, is_chunked: bool) void {
        self.framed_at = prefix_bytes;
        self.framed_end = prefix_bytes + self.length;
        if (!is_chunked) return;
        var header: [prefix_bytes]u8 = undefined;
        const text = std.fmt.bufPrint(&header, "{x}\r\n", .{self.length}) catch unreachable;
        self.framed_at = prefix_bytes - text.len;
        @memcpy(self.area()[self.framed_at..prefix_bytes], text);
        @memcpy(self.area()[self.framed_end..][0..2], "\r\n");
        self.framed_end += 2;
    }

    /// Return how many body bytes of a write have been sent, without chunk framing.
    pub fn sentBytes(self: *const Command) u64 {
        if (self.object != null) return self.taken;
        return @min(self.framed_at -| prefix_bytes, self.length);
    }

    pub fn framedRest(self: *Command) []const u8 {
        if (self.page) |page| return page.bytes[self.sentBytes()..self.length];
        return self.area()[self.framed_at..self.framed_end];
    }
};
