//! Texts of response heads: reason phrases and a writer for the output buffer.
//!
//! Owns: bytes. Never: decisions.

const std = @import("std");
const scan = @import("../http/scan.zig");
const Sequel = @import("exchange_state.zig").Sequel;
const Turn = @import("loop_context.zig").Turn;
const Exchange = @import("exchange.zig").Exchange;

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

/// What the engine cannot be sure to do as Python would, or has no room for, is left to Python.
pub const Unsure = error{Unsure};

/// Appends to a buffer that may be too small.
pub const Text = struct {
    out: []u8,
    at: usize = 0,

    pub inline fn put(self: *Text, bytes: []const u8) Unsure!void {
        if (self.out.len - self.at < bytes.len) return error.Unsure;
        @memcpy(self.out[self.at..][0..bytes.len], bytes);
        self.at += bytes.len;
    }

    /// `parts` points to a tuple of texts. Those that are constants become a few stores each.
    pub inline fn putAll(self: *Text, parts: anytype) Unsure!void {
        inline for (parts.*) |part| try self.put(part);
    }

    pub fn putLine(self: *Text, name: []const u8, value: []const u8) Unsure!void {
        try self.putAll(&.{ name, ": ", value, "\r\n" });
    }

    pub fn putNumber(self: *Text, number: u64) Unsure!void {
        var digits: [20]u8 = undefined;
        try self.put(digits[0..scan.writeDecimal(&digits, number)]);
    }

    /// As parts of a variant's key are written.
    pub fn putSized(self: *Text, bytes: []const u8) Unsure!void {
        try self.putNumber(bytes.len);
        try self.putAll(&.{ ":", bytes });
    }

    pub fn putMember(self: *Text, bytes: []const u8) Unsure!void {
        if (self.at > 0) try self.put(",");
        try self.put(bytes);
    }

    /// For Python, in the form of shared/packed_reader.zig; as `putText`.
    pub fn putWide(self: *Text, number: u64) Unsure!void {
        try self.put(&std.mem.toBytes(std.mem.nativeToLittle(u64, number)));
    }

    pub fn putText(self: *Text, bytes: []const u8) Unsure!void {
        try self.putAll(&.{ &std.mem.toBytes(std.mem.nativeToLittle(u32, @intCast(bytes.len))), bytes });
    }

    pub fn written(self: *const Text) []const u8 {
        return self.out[0..self.at];
    }
};

/// Appends to a buffer that is known to be large enough.
pub const Writer = struct {
    buffer: []u8,
    length: usize = 0,

    pub inline fn text(self: *Writer, bytes: []const u8) void {
        @memcpy(self.buffer[self.length..][0..bytes.len], bytes);
        self.length += bytes.len;
    }

    /// Stored lines for a part of the body, without what speaks of all of it (RFC 9530 section 2);
    /// the twin of `OF_WHOLE_CONTENT` in neuro/http/content/digest.py.
    pub fn fieldsOfPart(self: *Writer, fields: []const u8) void {
        var lines = std.mem.splitSequence(u8, fields, "\r\n");
        while (lines.next()) |line| {
            if (line.len == 0) continue;
            if (std.ascii.startsWithIgnoreCase(line, "content-digest:")) continue;
            if (std.ascii.startsWithIgnoreCase(line, "content-md5:")) continue;
            if (std.ascii.startsWithIgnoreCase(line, "content-range:")) continue;
            self.text(line);
            self.text("\r\n");
        }
    }

    pub inline fn number(self: *Writer, value: u64) void {
        self.length += scan.writeDecimal(self.buffer[self.length..], value);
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

    /// What every answer says of its connection, and the end of the head.
    pub fn endHeadFor(self: *Writer, turn: *const Turn, exchange: *const Exchange) void {
        // HTTP/3 is on the UDP port beside TLS over TCP (RFC 7838 section 3). Who came by something else or to another
        // address is not told: that may be all that a firewall lets through.
        if (exchange.peer.scheme == .https and exchange.peer.is_beside_http3) self.text(turn.alt_svc);
        self.endHead(exchange.sequel);
    }

    /// The Connection field where one is needed, and the end of the head.
    pub fn endHead(self: *Writer, sequel: Sequel) void {
        switch (sequel) {
            .next_request => self.text("\r\n"),
            .keep_alive => self.text("Connection: keep-alive\r\n\r\n"),
            .linger, .close => self.text("Connection: close\r\n\r\n"),
        }
    }
};
