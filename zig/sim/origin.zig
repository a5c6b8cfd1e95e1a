//! The model of the origin servers. It serves content.zig, checks request bodies, and misbehaves.

const std = @import("std");
const c = @import("c");
const sys = @import("../src/sys.zig");
const date = @import("../src/http/date.zig");
const upgrade = @import("../src/http/proxying/upgrade.zig");
const collapsing = @import("collapsing.zig");
const content = @import("content.zig");
const freshness = @import("freshness.zig");
const http1 = @import("http1.zig");
const world = @import("world.zig");
const File = @import("network.zig").File;
const Head = http1.Head;
const Resource = content.Resource;

pub const port = 8000;

const Fault = enum {
    none,
    no_response,
    malformed,
    error_status,
    truncated,
    stalled,
    extra_bytes,
    early_response,
    wrong_digest,
    ignored_range,
    short_range,
    odd_header,
};

const odd_headers = [_][]const u8{
    "vary: *",
    "vary: user-agent",
    "vary: cookie, accept",
    "age: 599",
    "age: 18446744073709551616",
    "date: Thu, 01 Jan 1970 00:00:00 GMT",
    "cache-control: no-store",
    "cache-control: no-transform",
    "set-cookie: session=1",
    "connection: close",
    "cache-groups: \"all\"",
    "cache-group-invalidation: \"all\"",
    "x-padding: " ++ @as([30_000]u8, @splat('x')),
};

/// The IDs of the POST requests that have arrived. None may arrive twice.
var posts: std.AutoHashMapUnmanaged(u64, void) = .empty;

/// Half of the faults of a run are of this kind.
var frequent_fault: ?Fault = null;

fn pickFault() Fault {
    if (!world.oneIn(world.scenario.faults.origin)) return .none;
    if (frequent_fault == null) frequent_fault = switch (world.scenario.theme) {
        .mixed => world.pickTag(Fault),
        .large_files => world.pick(Fault, &.{ .ignored_range, .short_range }),
        .images => world.pick(Fault, &.{ .truncated, .stalled }),
    };
    return if (world.oneIn(2)) frequent_fault.? else world.pickTag(Fault);
}

/// Whether a Range header has the form `bytes=FIRST-LAST`. A fuzzer may have damaged it.
fn isSimpleRange(value: []const u8) bool {
    const range = std.mem.cutPrefix(u8, value, "bytes=") orelse return false;
    const first, const last = std.mem.cutScalar(u8, range, '-') orelse return false;
    return (std.fmt.parseUnsigned(u32, first, 10) catch return false) <=
        (std.fmt.parseUnsigned(u32, last, 10) catch return false);
}

/// Complete the handshake of a connecting socket after a delay, and then serve it.
pub fn accept(dialer: *File) void {
    const self = world.must(world.allocator.create(Connection));
    self.* = .{ .socket = dialer };
    self.task.wake();
    if (world.oneIn(4 * world.scenario.slow_origin)) self.task.pause(world.pickPauseUs());
}

const Connection = struct {
    task: world.Task = .of(Connection, step),
    /// While the state is `connecting`, this is the engine's end.
    socket: *File,
    state: State = .connecting,
    after_response: State = .receiving,
    reader: http1.Reader = .{},
    output: http1.Output = .{},
    fault: Fault = .none,
    /// The resource of the current request, and whether the response has yet to begin.
    resource: *Resource = undefined,
    is_unanswered: bool = false,
    /// What the current response may store or renew in a cache.
    renewed: ?content.Representation = null,
    /// The part of the request body that has yet to arrive.
    expected_upload: []const u8 = "",
    pause_count: u64 = 0,
    bytes_until_pause: usize = 0,

    const State = enum { connecting, receiving, responding, echoing, stalled, closing };

    fn step(self: *Connection) void {
        while (switch (self.state) {
            .connecting => self.establish(),
            .receiving => self.receive(),
            .responding => self.send(),
            .echoing => self.echo(),
            .stalled => self.discard(),
            .closing => self.close(),
        }) {}
    }

    // Each of these returns whether the connection can continue at once.

    fn establish(self: *Connection) bool {
        const dialer = self.socket;
        if (dialer.kind == .closed) return false;
        self.socket = dialer.createPeer();
        self.socket.owner = &self.task;
        dialer.notify();
        self.state = .receiving;
        return true;
    }

    fn receive(self: *Connection) bool {
        switch (self.reader.next(self.socket) orelse return self.closeIfEnded()) {
            .head => |text| self.handleRequest(text),
            .data => |data| if (!world.isFuzzing()) {
                self.expected_upload = std.mem.cutPrefix(u8, self.expected_upload, data) orelse
                    world.fail("wrong bytes in the upload on fd {d}", .{self.socket.fd});
            },
            .end => {
                if (self.expected_upload.len > 0) world.fail("unmarked truncation of upload", .{});
                self.state = .responding;
            },
        }
        return true;
    }

    fn send(self: *Connection) bool {
        if (self.socket.is_reset) return self.close();
        if (self.pause_count == 0) self.bytes_until_pause = self.output.unsent().len;
        // A resource stays cold during one pause before the first byte.
        if (!self.is_unanswered or self.bytes_until_pause > 0) self.resource.is_cold = false;
        self.is_unanswered = false;
        if (self.renewed) |representation| freshness.confirm(representation);
        self.bytes_until_pause -= self.output.flush(self.socket, self.bytes_until_pause);
        if (self.output.unsent().len == 0) {
            self.state = self.after_response;
            if (self.fault != .truncated or world.oneIn(2)) return true;
            self.task.pause(world.below(2 * world.second));
            return false;
        }
        if (self.bytes_until_pause > 0) return false;
        self.pause_count -= 1;
        self.bytes_until_pause = world.below(self.output.unsent().len);
        self.task.pause(world.pickPauseUs());
        return false;
    }

    fn echo(self: *Connection) bool {
        if (self.socket.is_reset) return self.close();
        self.socket.consume(self.socket.write(self.socket.unread()));
        return self.closeIfEnded();
    }

    fn discard(self: *Connection) bool {
        self.socket.consume(self.socket.unread().len);
        return self.closeIfEnded();
    }

    fn closeIfEnded(self: *Connection) bool {
        return self.socket.isAtEnd() and self.close();
    }

    fn close(self: *Connection) bool {
        self.socket.close();
        self.task.cancel();
        self.output.bytes.deinit(world.allocator);
        self.reader.text.deinit(world.allocator);
        return false;
    }

    // ------------------------------------------------------------ responses

    /// Prepare the whole response, which is sent once the request body has arrived.
    fn handleRequest(self: *Connection, text: []const u8) void {
        const request = Head.parse(text);
        const resource = Resource.find(request.start_line).?;
        self.fault = pickFault();
        world.trace("origin fd {d}, fault {t}:\n{s}", .{ self.socket.fd, self.fault, text });
        world.count("origin requests", 1);
        // A background fetch has no client.
        const agent = std.mem.cutPrefix(u8, request.get("user-agent") orelse "", "request/");
        const id, const upload_bytes = http1.parseNumbers(2, agent orelse "0/0");
        if (std.mem.startsWith(u8, text, "POST") and !world.isFuzzing()) {
            const entry = world.must(posts.getOrPut(world.allocator, id));
            if (entry.found_existing) world.fail("request {d}: the POST was sent twice", .{id});
        }
        collapsing.checkFetch(resource, id);
        self.resource, self.is_unanswered, self.renewed = .{ resource, true, null };
        self.expected_upload = content.bytesOf(id, upload_bytes);
        self.reader.expectBody(&request, .empty);
        self.after_response = .receiving;
        if (world.oneIn(50)) self.output.add("HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n");

        if (self.fault == .error_status) {
            const status = world.pick(u16, &.{ 404, 412, 416, 429, 500, 503, 503 });
            self.output.print("HTTP/1.1 {d} Error\r\ncontent-length: 0\r\n\r\n", .{status});
        } else if (self.fault == .malformed) {
            self.output.add("HTTP/1.1 200 OK\r\ncontent-length: many\r\n\r\n");
        } else if (request.has("upgrade", "websocket")) {
            const proof = upgrade.computeAccept(request.get("sec-websocket-key") orelse "");
            self.output.add("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n");
            self.output.print("sec-websocket-accept: {s}\r\n\r\n", .{&proof});
            self.after_response = .echoing;
        } else {
            self.writeResponse(&request, resource, id);
        }
        self.damageResponse();
        self.pause_count = if (world.oneIn(world.scenario.slow_origin)) 1 + world.below(4) else 0;
        self.bytes_until_pause = if (world.oneIn(2)) 0 else world.below(self.output.unsent().len);
    }

    fn damageResponse(self: *Connection) void {
        const length = &self.output.bytes.items.len;
        switch (self.fault) {
            .no_response, .truncated, .stalled => {
                const kept = if (world.oneIn(4)) length.* - 1 else world.below(length.*);
                length.* = if (self.fault == .no_response) 0 else kept;
                // Only a reset shows that a body without framing is incomplete.
                self.socket.resets_on_close = self.after_response == .closing or world.oneIn(2);
                self.after_response = if (self.fault == .stalled) .stalled else .closing;
            },
            .extra_bytes => if (self.after_response == .receiving) self.output.add("extra"),
            .early_response => {
                self.state, self.after_response = .{ .responding, .closing };
            },
            else => {},
        }
    }

    fn writeResponse(self: *Connection, request: *const Head, resource: *Resource, id: u64) void {
        const out = &self.output;
        const properties = &resource.properties;
        if (world.oneIn(properties.change_period)) resource.version += 1;
        const language = for (content.languages, 0..) |name, index| {
            if (request.has("accept-language", name)) break index;
        } else 0;
        const selected = resource.select(language, id);
        var buffer: [96]u8 = undefined;
        const etag = world.must(std.fmt.bufPrint(&buffer, "\"{f}\"", .{selected}));
        var body = selected.body();
        const is_unchanged = properties.validator != .none and
            std.mem.indexOf(u8, request.get("if-none-match") orelse "", etag) != null;
        if (is_unchanged) {
            out.add("HTTP/1.1 304 Not Modified\r\n");
        } else if (self.findRange(request, resource, etag)) |range| {
            const start, var end = content.resolveRange(range, body.len) orelse {
                out.add("HTTP/1.1 416 Error\r\ncontent-length: 0\r\n");
                return out.print("content-range: bytes */{d}\r\n\r\n", .{body.len});
            };
            if (self.fault == .short_range) end -= world.below(end - start);
            out.add("HTTP/1.1 206 Partial Content\r\n");
            out.print("content-range: bytes {d}-{d}/{d}\r\n", .{ start, end - 1, body.len });
            body = body[start..end];
        } else {
            out.add("HTTP/1.1 200 OK\r\n");
        }
        self.writeCachingHeaders(resource, etag);
        if (!is_unchanged) self.writeContentHeaders(resource, body);
        // Without a validator, a HEAD may update any stored version (RFC 9111 section 4.3.5).
        const is_head = std.mem.startsWith(u8, request.start_line, "HEAD");
        const renews_any = is_head and properties.validator == .none;
        self.renewed = selected;
        if (renews_any) self.renewed.?.version = freshness.any_version;
        if (!is_unchanged and !renews_any) {
            out.print(content.name_header ++ ": {s}{f}\r\n", .{ content.name_prefix, selected });
        }
        out.add("\r\n");
        world.trace("origin fd {d} responds:\n{s}", .{ self.socket.fd, out.unsent() });
        if (is_unchanged or is_head) return;
        if (properties.framing == .chunked) out.addChunked(body) else out.add(body);
        if (properties.framing == .close) self.after_response = .closing;
    }

    /// Return the single range that applies to a request, if any.
    fn findRange(
        self: *const Connection,
        request: *const Head,
        resource: *const Resource,
        etag: []const u8,
    ) ?[]const u8 {
        const value = request.get("range") orelse return null;
        if (world.isFuzzing() and !isSimpleRange(value)) return null;
        const range = value["bytes=".len..];
        if (!resource.properties.supports_ranges or self.fault == .ignored_range) return null;
        if (request.get("if-range") != null and !request.has("if-range", etag)) return null;
        return if (std.mem.indexOfScalar(u8, range, ',') == null) range else null;
    }

    fn writeCachingHeaders(self: *Connection, resource: *Resource, etag: []const u8) void {
        const out = &self.output;
        const properties = &resource.properties;
        out.print("cache-control: {s}\r\n", .{properties.cache_control});
        if (std.mem.eql(u8, properties.cache_control, "public")) {
            var expires: [date.imf_length]u8 = undefined;
            date.format(&expires, sys.wallMicroseconds() / world.second + 1 + world.below(2));
            out.print("expires: {s}\r\n", .{&expires});
        }
        out.print("surrogate-key: {s}\r\n", .{std.fs.path.basename(resource.path)});
        switch (properties.validator) {
            .strong => out.print("etag: {s}\r\n", .{etag}),
            .weak => out.print("etag: W/{s}\r\n", .{etag}),
            .none => {},
        }
        if (properties.vary != .none) out.print("vary: {t}\r\n", .{properties.vary});
        // A 304 with a changed header makes the engine copy the stored object.
        if (world.oneIn(4)) out.print("x-served-at: {d}\r\n", .{world.now_us});
        if (self.fault != .odd_header) return;
        const odd_header = world.pickText(&odd_headers);
        if (std.mem.startsWith(u8, odd_header, "date:")) resource.has_had_old_date = true;
        out.print("{s}\r\n", .{odd_header});
    }

    fn writeContentHeaders(self: *Connection, resource: *const Resource, body: []const u8) void {
        const out = &self.output;
        out.print("content-type: {s}\r\n", .{resource.mediaType()});
        if (resource.properties.supports_ranges) out.add("accept-ranges: bytes\r\n");
        if (resource.properties.has_digest) {
            var digest: [32]u8 = @splat(0);
            if (self.fault != .wrong_digest) _ = c.SHA256(body.ptr, body.len, &digest);
            out.print("content-digest: sha-256=:{b64}:\r\n", .{&digest});
        }
        switch (resource.properties.framing) {
            .length => out.print("content-length: {d}\r\n", .{body.len}),
            .chunked => out.add("transfer-encoding: chunked\r\n"),
            .close => {},
        }
    }
};
