//! Strict HTTP/1.1 framing for the models. It shares no code with the engine's parsers, and any
//! malformed message fails the run, because the engine has written it.

const std = @import("std");
const world = @import("world.zig");
const File = @import("network.zig").File;
const allocator = world.allocator;
const must = world.must;

/// A parsed message head, which points into its text.
pub const Head = struct {
    start_line: []const u8,
    fields: [128]struct { []const u8, []const u8 } = undefined,
    count: usize = 0,

    pub fn parse(text: []const u8) Head {
        checkPrintable(text);
        var lines = std.mem.splitScalar(u8, text[0 .. text.len - "\n\r\n".len], '\n');
        var self = Head{ .start_line = lines.first() };
        while (lines.next()) |line| : (self.count += 1) {
            const name, const value = std.mem.cutScalar(u8, line, ':') orelse
                world.fail("malformed head: {s}", .{text});
            self.fields[self.count] = .{ name, std.mem.trim(u8, value, " \r") };
        }
        return self;
    }

    pub fn get(self: *const Head, name: []const u8) ?[]const u8 {
        for (self.fields[0..self.count]) |field| {
            if (field[0].len != name.len) continue;
            if (std.ascii.eqlIgnoreCase(field[0], name)) return field[1];
        }
        return null;
    }

    pub fn has(self: *const Head, name: []const u8, value: []const u8) bool {
        return std.mem.eql(u8, self.get(name) orelse return false, value);
    }

    pub fn status(self: *const Head) u64 {
        const rest = std.mem.cutPrefix(u8, self.start_line, "HTTP/1.1 ") orelse
            world.fail("malformed status line: {s}", .{self.start_line});
        return parseNumbers(1, rest[0..3])[0];
    }
};

/// The models put only ASCII into heads and error pages, so any other byte is from other memory.
pub fn checkPrintable(text: []const u8) void {
    if (world.isFuzzing()) return;
    var bits: u8 = 0;
    for (text) |byte| bits |= byte;
    if (!std.ascii.isAscii(bits)) world.fail("binary data in text: {s}", .{text});
}

/// Parse the first numbers of a text such as `0-99/500`.
pub fn parseNumbers(comptime count: usize, text: []const u8) [count]u64 {
    var numbers: [count]u64 = undefined;
    var parts = std.mem.splitAny(u8, text, "-/.");
    for (&numbers) |*number| number.* = std.fmt.parseInt(u64, parts.next() orelse "", 10) catch
        world.fail("expected {d} numbers: {s}", .{ count, text });
    return numbers;
}

pub const Reader = struct {
    state: enum { head, body, until_close, chunk_size, chunk, chunk_end, trailer } = .head,
    left_bytes: u64 = 0,
    text: std.ArrayList(u8) = .empty,
    is_text_complete: bool = false,

    /// The bytes are valid until the next call. After `head`, call `expectBody` if there is one.
    pub const Event = union(enum) { head: []const u8, data: []const u8, end };

    pub fn expectBody(self: *Reader, head: *const Head, default: enum { empty, until_close }) void {
        const length = head.get("content-length");
        if (head.has("transfer-encoding", "chunked")) {
            if (length != null) world.fail("a chunked message has a length", .{});
            self.state = .chunk_size;
        } else if (length == null and default == .until_close) {
            self.state, self.left_bytes = .{ .until_close, std.math.maxInt(u64) };
        } else {
            self.expectBytes(parseNumbers(1, length orelse "0")[0]);
        }
    }

    pub fn expectBytes(self: *Reader, count: u64) void {
        self.state, self.left_bytes = .{ .body, count };
    }

    /// Return the next part of a message, or null if it has not arrived.
    pub fn next(self: *Reader, socket: *File) ?Event {
        while (true) switch (self.state) {
            .head => return .{ .head = self.readUntil(socket, "\r\n\r\n") orelse return null },
            .body => return if (self.left_bytes == 0) self.end() else self.readData(socket),
            .until_close => return self.readData(socket) orelse
                if (socket.has_received_fin) self.end() else null,
            .chunk_size => {
                const line = self.readUntil(socket, "\r\n") orelse return null;
                self.left_bytes = std.fmt.parseInt(u64, line[0 .. line.len - 2], 16) catch
                    world.fail("malformed chunk size on fd {d}", .{socket.fd});
                self.state = if (self.left_bytes == 0) .trailer else .chunk;
            },
            .chunk => {
                if (self.left_bytes > 0) return self.readData(socket);
                self.state = .chunk_end;
            },
            .chunk_end, .trailer => {
                const line = self.readUntil(socket, "\r\n") orelse return null;
                if (line.len != 2) world.fail("malformed chunk end on fd {d}", .{socket.fd});
                if (self.state == .trailer) return self.end();
                self.state = .chunk_size;
            },
        };
    }

    fn end(self: *Reader) Event {
        self.state = .head;
        return .end;
    }

    fn readData(self: *Reader, socket: *File) ?Event {
        const data = socket.unread()[0..@min(socket.unread().len, self.left_bytes)];
        socket.consume(data.len);
        self.left_bytes -= data.len;
        return if (data.len == 0) null else .{ .data = data };
    }

    fn readUntil(self: *Reader, socket: *File, terminator: []const u8) ?[]const u8 {
        if (self.is_text_complete) self.text.clearRetainingCapacity();
        self.is_text_complete = false;
        while (!std.mem.endsWith(u8, self.text.items, terminator)) {
            const unread = socket.unread();
            if (unread.len == 0) return null;
            const count = 1 + (std.mem.indexOfScalar(u8, unread, '\n') orelse unread.len - 1);
            must(self.text.appendSlice(allocator, unread[0..count]));
            socket.consume(count);
        }
        self.is_text_complete = true;
        return self.text.items;
    }
};

/// Bytes that a model has yet to send.
pub const Output = struct {
    bytes: std.ArrayList(u8) = .empty,
    sent: usize = 0,

    pub fn add(self: *Output, bytes: []const u8) void {
        must(self.bytes.appendSlice(allocator, bytes));
    }

    pub fn print(self: *Output, comptime format: []const u8, arguments: anytype) void {
        must(self.bytes.print(allocator, format, arguments));
    }

    pub fn addChunked(self: *Output, body: []const u8) void {
        var rest = body;
        while (rest.len > 0) {
            const count = 1 + world.below(rest.len);
            self.print("{x}\r\n{s}\r\n", .{ count, rest[0..count] });
            rest = rest[count..];
        }
        self.add("0\r\n\r\n");
    }

    pub fn unsent(self: *const Output) []const u8 {
        return self.bytes.items[self.sent..];
    }

    /// Send at most `bytes_max`, and return how many the socket has accepted.
    pub fn flush(self: *Output, socket: *File, bytes_max: usize) usize {
        const count = socket.write(self.unsent()[0..@min(bytes_max, self.unsent().len)]);
        self.sent += count;
        if (self.unsent().len == 0) self.clear();
        return count;
    }

    pub fn clear(self: *Output) void {
        self.bytes.items.len, self.sent = .{ 0, 0 };
    }
};
