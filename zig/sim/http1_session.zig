//! The HTTP/1.x connection of a client, with pipelining and WebSocket upgrades.

const client = @import("client.zig");
const http1 = @import("http1.zig");
const world = @import("world.zig");
const Exchange = @import("oracle.zig").Exchange;
const File = @import("network.zig").File;
const Request = @import("request.zig").Request;

pub const Session = struct {
    socket: *File,
    output: *http1.Output,
    reader: http1.Reader = .{},
    batch: [client.batch_count_max]Exchange = undefined,
    /// The part of `batch` that has not ended.
    pending: []Exchange = &.{},
    /// Whether the current response is the last one of the connection.
    is_last: bool = false,

    pub fn deinit(self: *Session) void {
        for (self.pending) |*exchange| exchange.end(.abandoned);
        self.reader.text.deinit(world.allocator);
    }

    pub fn oldest(self: *Session) ?*Exchange {
        return if (self.pending.len > 0) &self.pending[0] else null;
    }

    pub fn sendBatch(self: *Session) void {
        self.pending = self.batch[0..if (world.oneIn(5)) 1 + world.below(self.batch.len) else 1];
        for (self.pending, 1..) |*exchange, number| {
            exchange.* = .{};
            exchange.request.draw(number == self.pending.len);
            self.send(&exchange.request);
        }
    }

    fn send(self: *Session, request: *Request) void {
        const out = self.output;
        const is_old = request.declares_length and !request.is_tunnel and world.oneIn(30);
        const minor = @intFromBool(!is_old);
        out.print("{t} {s} HTTP/1.{d}\r\n", .{ request.method, request.target, minor });
        request.add("host", request.host);
        if (!request.declares_length) request.add("transfer-encoding", "chunked");
        if (request.is_tunnel) {
            request.add("connection", "upgrade");
            request.add("upgrade", "websocket");
        }
        for (request.finishHeaders(self.socket.fd)) |header| {
            out.print("{s}: {s}\r\n", .{ header[0], header[1] });
        }
        out.add("\r\n");
        if (!request.isUpload()) return;
        if (request.declares_length) out.add(request.payload) else out.addChunked(request.payload);
    }

    /// Leave, or only half-close. Returns whether the connection stays open.
    pub fn abort(self: *Session) bool {
        if (self.output.unsent().len > 0 or !world.oneIn(4)) return false;
        self.socket.shutDown();
        return true;
    }

    /// Check what has arrived, and return whether the connection stays open.
    pub fn receive(self: *Session) bool {
        while (self.oldest()) |exchange| {
            switch (self.reader.next(self.socket) orelse break) {
                .head => |text| self.receiveHead(exchange, text),
                .data => |data| exchange.receiveData(data),
                .end => {
                    self.endOldest(.complete);
                    if (self.is_last) return false;
                },
            }
        } else return !self.socket.has_sent_fin;
        if (!self.socket.isAtEnd()) return true;
        self.endOldest(if (self.socket.has_sent_fin) .abandoned else .broken);
        return false;
    }

    fn receiveHead(self: *Session, exchange: *Exchange, text: []const u8) void {
        world.trace("request {d} gets:\n{s}", .{ exchange.request.id, text });
        const head = http1.Head.parse(text);
        const status = head.status();
        if (status < 200 and status != 101) return;
        exchange.receiveHead(status, &head);
        self.is_last = status == 101 or head.has("connection", "close");
        if (status == 101) {
            if (!self.socket.has_sent_fin) self.output.add(exchange.request.payload);
            self.reader.expectBytes(exchange.request.payload.len);
        } else if (exchange.hasBody()) {
            self.reader.expectBody(&head, .until_close);
        } else {
            self.reader.expectBytes(0);
        }
    }

    fn endOldest(self: *Session, ending: Exchange.Ending) void {
        self.pending[0].end(ending);
        self.pending = self.pending[1..];
    }
};
