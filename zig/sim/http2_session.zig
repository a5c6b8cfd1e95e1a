//! The cleartext HTTP/2 connection of a client. nghttp2 does the framing and the flow control.

const std = @import("std");
const c = @import("c");
const client = @import("client.zig");
const http1 = @import("http1.zig");
const world = @import("world.zig");
const Exchange = @import("oracle.zig").Exchange;
const File = @import("network.zig").File;
const Library = ?*c.nghttp2_session;
const Frame = [*c]const c.nghttp2_frame;

const Stream = struct {
    /// 0 once the exchange has ended.
    id: i32 = 0,
    exchange: Exchange = .{},
    unsent: []const u8 = "",

    fn end(self: *Stream, ending: Exchange.Ending) void {
        if (self.id != 0) self.exchange.end(ending);
        self.id = 0;
    }
};

pub const Session = struct {
    socket: *File,
    output: *http1.Output,
    library: Library = null,
    streams: [client.batch_count_max]Stream = @splat(.{}),
    /// The header block that is arriving, in the syntax of HTTP/1.1.
    head: http1.Output = .{},

    /// Queue the connection preface. The session must not move afterward.
    pub fn start(self: *Session) void {
        var callbacks: ?*c.nghttp2_session_callbacks = null;
        check(c.nghttp2_session_callbacks_new(&callbacks));
        defer c.nghttp2_session_callbacks_del(callbacks);
        c.nghttp2_session_callbacks_set_on_header_callback(callbacks, onHeader);
        c.nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, onFrame);
        c.nghttp2_session_callbacks_set_on_invalid_frame_recv_callback(callbacks, onInvalidFrame);
        c.nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, onData);
        c.nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, onClose);
        check(c.nghttp2_session_client_new(&self.library, callbacks, self));
        const window = c.nghttp2_settings_entry{
            .settings_id = c.NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE,
            .value = world.pick(u32, &.{ 8000, 65_535, 1 << 20 }),
        };
        check(c.nghttp2_submit_settings(self.library, 0, &window, 1));
        if (world.oneIn(2)) check(c.nghttp2_submit_window_update(self.library, 0, 0, 1 << 22));
    }

    pub fn deinit(self: *Session) void {
        for (&self.streams) |*stream| stream.end(.abandoned);
        c.nghttp2_session_del(self.library);
        self.head.bytes.deinit(world.allocator);
    }

    pub fn oldest(self: *Session) ?*Exchange {
        for (&self.streams) |*stream| if (stream.id != 0) return &stream.exchange;
        return null;
    }

    pub fn sendBatch(self: *Session) void {
        for (self.streams[0 .. 1 + world.below(self.streams.len)]) |*stream| self.send(stream);
    }

    fn send(self: *Session, stream: *Stream) void {
        stream.* = .{};
        const request = &stream.exchange.request;
        request.draw(true);
        var buffer: [16]c.nghttp2_nv = undefined;
        var fields = std.ArrayList(c.nghttp2_nv).initBuffer(&buffer);
        fields.appendSliceAssumeCapacity(&.{
            field(":method", if (request.is_tunnel) "CONNECT" else @tagName(request.method)),
            field(":scheme", "http"),
            field(":authority", request.host),
            field(":path", request.target),
        });
        if (request.is_tunnel) fields.appendAssumeCapacity(field(":protocol", "websocket"));
        for (request.finishHeaders(self.socket.fd)) |header| {
            fields.appendAssumeCapacity(field(header[0], header[1]));
        }
        const provider = c.nghttp2_data_provider2{ .source = .{ .fd = 0 }, .read_callback = read };
        const body = if (request.isUpload() or request.is_tunnel) &provider else null;
        const count = fields.items.len;
        stream.unsent = request.payload;
        stream.id = c.nghttp2_submit_request2(self.library, null, &buffer, count, body, null);
        check(stream.id);
        world.count("HTTP/2 requests", 1);
    }

    /// Leave, or reset some streams. Returns whether the connection stays open.
    pub fn abort(self: *Session) bool {
        for (&self.streams) |*stream| {
            if (stream.id == 0 or world.oneIn(2)) continue;
            check(c.nghttp2_submit_rst_stream(self.library, 0, stream.id, c.NGHTTP2_CANCEL));
            stream.end(.abandoned);
        }
        return !world.oneIn(3);
    }

    /// Check what has arrived and queue the frames that are due. Returns whether the connection
    /// stays open.
    pub fn receive(self: *Session) bool {
        const input = self.socket.unread();
        check(c.nghttp2_session_mem_recv2(self.library, input.ptr, input.len));
        self.socket.consume(input.len);
        while (true) {
            var data: [*c]const u8 = null;
            const count = c.nghttp2_session_mem_send2(self.library, &data);
            check(count);
            if (count == 0) break;
            self.output.add(data[0..@intCast(count)]);
        }
        if (!self.socket.isAtEnd() and c.nghttp2_session_want_read(self.library) != 0) return true;
        for (&self.streams) |*stream| stream.end(.broken);
        return false;
    }
};

fn check(result: isize) void {
    if (result < 0) world.fail("HTTP/2: {s}", .{c.nghttp2_strerror(@intCast(result))});
}

fn field(name: []const u8, value: []const u8) c.nghttp2_nv {
    return .{
        .name = @constCast(name.ptr),
        .namelen = name.len,
        .value = @constCast(value.ptr),
        .valuelen = value.len,
        .flags = 0,
    };
}

// ---------------------------------------------------------------- callbacks of nghttp2

fn sessionOf(context: ?*anyopaque) *Session {
    return @ptrCast(@alignCast(context));
}

fn findStream(context: ?*anyopaque, id: i32) ?*Stream {
    for (&sessionOf(context).streams) |*stream| if (id != 0 and stream.id == id) return stream;
    return null;
}

fn read(
    _: Library,
    id: i32,
    to: [*c]u8,
    bytes_max: usize,
    flags: [*c]u32,
    _: [*c]c.nghttp2_data_source,
    context: ?*anyopaque,
) callconv(.c) isize {
    const stream = findStream(context, id) orelse return c.NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    const exchange = &stream.exchange;
    if (exchange.request.is_tunnel and exchange.status == 0) return c.NGHTTP2_ERR_DEFERRED;
    const count = @min(bytes_max, stream.unsent.len);
    @memcpy(to[0..count], stream.unsent[0..count]);
    stream.unsent = stream.unsent[count..];
    if (stream.unsent.len == 0) flags.* |= c.NGHTTP2_DATA_FLAG_EOF;
    return @intCast(count);
}

fn onHeader(
    _: Library,
    _: Frame,
    name: [*c]const u8,
    name_length: usize,
    value: [*c]const u8,
    value_length: usize,
    _: u8,
    context: ?*anyopaque,
) callconv(.c) c_int {
    const head = &sessionOf(context).head;
    if (name[0] == ':') {
        head.clear();
        head.print("HTTP/1.1 {s}\r\n", .{value[0..value_length]});
    } else {
        head.print("{s}: {s}\r\n", .{ name[0..name_length], value[0..value_length] });
    }
    return 0;
}

fn onFrame(library: Library, frame: Frame, context: ?*anyopaque) callconv(.c) c_int {
    const header = frame.*.hd;
    const stream = findStream(context, header.stream_id) orelse return 0;
    const exchange = &stream.exchange;
    if (header.type == c.NGHTTP2_HEADERS) {
        const text = &sessionOf(context).head;
        text.add("\r\n");
        world.trace("request {d} gets over HTTP/2:\n{s}", .{ exchange.request.id, text.unsent() });
        const head = http1.Head.parse(text.unsent());
        const status = head.status();
        const is_tunnel = exchange.request.is_tunnel and status == 200;
        if (status >= 200) exchange.receiveHead(if (is_tunnel) 101 else status, &head);
        _ = c.nghttp2_session_resume_data(library, stream.id);
    }
    if (header.flags & c.NGHTTP2_FLAG_END_STREAM == 0) return 0;
    // A tunnel has no length, so its end does not claim that it is complete.
    stream.end(if (exchange.status == 101 and exchange.expected.len > 0) .broken else .complete);
    return 0;
}

fn onInvalidFrame(_: Library, _: Frame, code: c_int, _: ?*anyopaque) callconv(.c) c_int {
    check(code);
    return 0;
}

fn onData(
    _: Library,
    _: u8,
    id: i32,
    data: [*c]const u8,
    length: usize,
    context: ?*anyopaque,
) callconv(.c) c_int {
    if (findStream(context, id)) |stream| stream.exchange.receiveData(data[0..length]);
    return 0;
}

fn onClose(_: Library, id: i32, code: u32, context: ?*anyopaque) callconv(.c) c_int {
    const stream = findStream(context, id) orelse return 0;
    // nghttp2 reports a body that differs from its Content-Length in this way.
    if (code == c.NGHTTP2_PROTOCOL_ERROR) stream.exchange.fail("HTTP/2 protocol error");
    stream.end(.broken);
    return 0;
}
