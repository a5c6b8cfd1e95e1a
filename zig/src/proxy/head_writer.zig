//! Reason phrases and buffer writers for HTTP message heads.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const response_headers = @import("../rules/response_headers.zig");
const image_preloads = @import("prediction/image_preloads.zig");
const peer_requests = @import("peer_requests.zig");
const Disposition = @import("exchange_state.zig").Disposition;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Exchange = @import("exchange.zig").Exchange;
const Object = @import("../arena/object_layout.zig").Object;

/// Upper bound on the lines that the engine adds to stored headers, or to those of a rule.
pub const overhead_bytes_max = 512;
/// nginx responds with 502 to a head of more than 4 KiB, its default `proxy_buffer_size`.
const proxy_head_bytes_max = 4096;
/// This cache's name in Cache-Status (RFC 9211).
pub const cache_name = "NeuroCache";
/// Header lines for the node's own responses. The Cache API of service workers ignores `no-store`,
/// but rejects `Vary: *` (Service Workers section 5.4.5).
pub const never_stored = "Cache-Control: no-store\r\nVary: *\r\n";

/// Reason phrase of RFC 9110 section 15, or of the RFC that registered the code.
pub fn reason(status: u16) []const u8 {
    return switch (status) {
        100 => "Continue",
        101 => "Switching Protocols",
        102 => "Processing",
        103 => "Early Hints",
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        203 => "Non-Authoritative Information",
        204 => "No Content",
        205 => "Reset Content",
        206 => "Partial Content",
        207 => "Multi-Status",
        300 => "Multiple Choices",
        301 => "Moved Permanently",
        302 => "Found",
        303 => "See Other",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        308 => "Permanent Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        406 => "Not Acceptable",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        411 => "Length Required",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        414 => "URI Too Long",
        415 => "Unsupported Media Type",
        416 => "Range Not Satisfiable",
        417 => "Expectation Failed",
        421 => "Misdirected Request",
        422 => "Unprocessable Content",
        425 => "Too Early",
        426 => "Upgrade Required",
        428 => "Precondition Required",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        451 => "Unavailable For Legal Reasons",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        507 => "Insufficient Storage",
        508 => "Loop Detected",
        else => "Unknown",
    };
}

/// The buffer is too small, or the hit needs the complete lookup of fetch/lookup.zig.
pub const Unsupported = error{Unsupported};

/// Bounds-checked writer into a fixed buffer.
pub const Text = struct {
    out: []u8,
    at: usize = 0,

    pub inline fn put(self: *Text, bytes: []const u8) Unsupported!void {
        if (self.out.len - self.at < bytes.len) return error.Unsupported;
        @memcpy(self.out[self.at..][0..bytes.len], bytes);
        self.at += bytes.len;
    }

    /// Append a tuple of strings. Constant strings compile to a few stores each.
    pub inline fn putAll(self: *Text, parts: anytype) Unsupported!void {
        inline for (parts.*) |part| try self.put(part);
    }

    pub fn putNumber(self: *Text, number: u64) Unsupported!void {
        var digits: [20]u8 = undefined;
        try self.put(digits[0..char_scan.writeDecimal(&digits, number)]);
    }

    /// Append `length:bytes`, the encoding used in variant keys.
    pub fn putSized(self: *Text, bytes: []const u8) Unsupported!void {
        try self.putNumber(bytes.len);
        try self.putAll(&.{ ":", bytes });
    }

    pub fn written(self: *const Text) []const u8 {
        return self.out[0..self.at];
    }
};

/// Writer into a buffer that is known to be large enough.
pub const Writer = struct {
    buffer: []u8,
    length: usize = 0,
    /// For a 304: the response that it confirms, if known.
    confirmed: ?response_headers.Response = null,
    /// Whether the origin has made the response for the URL in the cache key, not for the client's.
    is_for_key: bool = false,
    /// For status 200: the cached object that has the body, if there is one.
    object: ?*Object = null,

    pub inline fn text(self: *Writer, bytes: []const u8) void {
        @memcpy(self.buffer[self.length..][0..bytes.len], bytes);
        self.length += bytes.len;
    }

    /// Write stored headers, except those whose names are in the set `omitted`.
    pub fn headersExcept(self: *Writer, headers: []const u8, omitted: anytype) void {
        var lines = std.mem.splitSequence(u8, headers, "\r\n");
        while (lines.next()) |line| {
            if (line.len == 0 or omitted.has(std.mem.sliceTo(line, ':'))) continue;
            self.text(line);
            self.text("\r\n");
        }
    }

    pub inline fn number(self: *Writer, value: u64) void {
        self.length += char_scan.writeDecimal(self.buffer[self.length..], value);
    }

    pub fn statusLine(self: *Writer, status: u16) void {
        if (status == 200) return self.text("HTTP/1.1 200 OK\r\n");
        self.text("HTTP/1.1 ");
        self.number(status);
        self.text(" ");
        self.text(reason(status));
        self.text("\r\n");
    }

    pub fn contentLength(self: *Writer, length: u64) void {
        self.text("Content-Length: ");
        self.number(length);
        self.text("\r\n");
    }

    /// Write the Content-Range of the bytes from `first` to `last`, inclusive.
    pub fn contentRange(self: *Writer, first: u64, last: u64, total_bytes: u64) void {
        self.text("Content-Range: bytes ");
        self.number(first);
        self.text("-");
        self.number(last);
        self.text("/");
        self.number(total_bytes);
        self.text("\r\n");
    }

    /// Apply the site's header rules, write Alt-Svc and Connection as needed, and end the head. The
    /// buffer must come from `LoopContext.reserve`.
    pub fn endHeadFor(self: *Writer, loop: *const LoopContext, exchange: *const Exchange) void {
        if (exchange.decision) |decision| {
            if (self.is_for_key) {
                self.length = response_headers.restoreQuery(decision, self.buffer, self.length);
            }
            self.length = response_headers.apply(
                decision,
                self.buffer,
                self.length,
                self.confirmed,
            );
        }
        if (exchange.has_local_alias) {
            self.length = loop.local_alias.shortenLocation(self.buffer[0..self.length]);
        }
        if (exchange.page_policy) |entry| {
            entry.observe(self.buffer[0..self.length], exchange.is_navigation);
        }
        const peer = exchange.peer;
        // Advertise HTTP/3 (RFC 7838 section 3) only on the TLS listener that shares its address.
        // Other clients may be behind a firewall that blocks it. The clients of a proxy would use
        // this port on the proxy's host, which either fails or bypasses the proxy.
        if (peer.scheme == .https and peer.is_beside_http3 and !exchange.may_be_proxied) {
            self.text(loop.alt_svc);
        }
        if (peer.is_node) peer_requests.writeResult(loop, exchange, self);
        const bytes_max = proxy_head_bytes_max - endOfHead(exchange.disposition).len;
        if (self.length > bytes_max and !peer.is_node and !exchange.isKnownDirect()) {
            self.length = response_headers.removeOptional(self.buffer, self.length, bytes_max);
        }
        if (self.object) |object| {
            if (namesImages(exchange)) image_preloads.writeLinks(loop, object, self, bytes_max);
        }
        self.endHead(exchange.disposition);
    }

    /// Write Connection if needed, and end the head.
    pub fn endHead(self: *Writer, disposition: Disposition) void {
        switch (disposition) {
            inline else => |known| self.text(comptime endOfHead(known)),
        }
    }
};

fn namesImages(exchange: *const Exchange) bool {
    const decision = exchange.decision orelse return false;
    return decision.prefetch_edits.names_images and exchange.client.kind == .browser;
}

fn endOfHead(disposition: Disposition) []const u8 {
    return switch (disposition) {
        .next_request => "\r\n",
        .keep_alive => "Connection: keep-alive\r\n\r\n",
        .linger, .close => "Connection: close\r\n\r\n",
    };
}
