//! Makes a private S3 bucket look like a static web server to the listener of a fetch.
//!
//! The listener's request is never sent. The gateway derives signed requests from it: for the
//! object, then for the index document of a directory with that name, then for the fallback
//! document. The listener sees only the result: an object with the allowed headers, a response
//! without a body, or a failure. The cache, slices, prefetching and health checks therefore need no
//! code for buckets.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const http_headers = @import("../http/headers.zig");
const content_type = @import("../http/caching/content_type.zig");
const validation = @import("../http/caching/validation.zig");
const encoding = @import("../encoding.zig");
const s3 = @import("s3.zig");
const Fetch = @import("fetch.zig").Fetch;
const Headers = http_headers.Headers;
const Mutex = @import("../threads.zig").Mutex;
const Scratch = @import("../http/scratch.zig").Scratch;

const Error = error{OutOfMemory};

/// An error response is read to its end, so that its connection can be reused, or up to this size.
const error_body_bytes_max = 8192;
/// Limits the headers that a client can send to the bucket.
const scratch_bytes = 65536;
const request_headers = http_headers.staticNames(&.{
    "range",
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
});
const response_headers = http_headers.staticNames(&.{
    "accept-ranges",    "cache-control",  "content-disposition", "content-encoding",
    "content-language", "content-length", "content-range",       "content-type",
    "date",             "etag",           "expires",             "last-modified",
});

/// An origin's bucket, which Python replaces when the credentials change. Thread-safe.
pub const Settings = struct {
    is_enabled: std.atomic.Value(bool) = .init(false),
    mutex: Mutex = .{},
    /// An encoded `s3.Bucket`.
    text: []const u8 = "",

    pub fn deinit(self: *Settings) void {
        sys.allocator.free(self.text);
    }

    pub fn replace(self: *Settings, text: []const u8) Error!void {
        const copy = try sys.allocator.dupe(u8, text);
        self.mutex.lock();
        defer self.mutex.unlock();
        sys.allocator.free(self.text);
        self.text = copy;
        self.is_enabled.store(true, .release);
    }

    fn read(self: *Settings, scratch: *Scratch) Error!s3.Bucket {
        self.mutex.lock();
        defer self.mutex.unlock();
        const copy = try scratch.concat(&.{self.text});
        // `nc_origin_use_bucket` has checked the encoding, and a bucket needs no more memory.
        return encoding.decode(s3.Bucket, copy, scratch.fixed.allocator()) catch unreachable;
    }
};

const Lookup = enum { object, directory, fallback };

/// The state of one fetch from a bucket.
pub const Gateway = struct {
    lookup: ?Lookup = null,
    signed_request: []const u8 = "",
    ignores_range: bool = false,
    /// Whether `fetch.reading` holds the response for the listener.
    has_result: bool = false,
    error_text: ["000 ".len + s3.error_code_bytes_max]u8 = undefined,

    pub fn deinit(self: *Gateway, memory: std.mem.Allocator) void {
        memory.free(self.signed_request);
    }

    /// Sign the first request, or act on the bucket's response if enough of it has arrived.
    pub fn advance(self: *Gateway, fetch: *Fetch) void {
        const reading = &fetch.reading;
        while (reading.interims.items.len > 0) reading.dropInterim();
        if (self.has_result or fetch.phase == .failed) return;
        if (self.lookup != null) {
            if (reading.state == .head) return;
            if (reading.head.status >= 300 and
                reading.state != .done and
                reading.body.items.len < error_body_bytes_max)
            {
                return;
            }
        }
        // The receive buffer is unused between two reads.
        var scratch = Scratch.init(fetch.fetches.inbox[0..scratch_bytes]);
        Step.run(self, fetch, &scratch) catch {
            fetch.error_text = "headers too large";
            fetch.fail(.bucket);
        };
    }
};

/// The inputs of one decision: the settings and the listener's request.
const Step = struct {
    gateway: *Gateway,
    fetch: *Fetch,
    scratch: *Scratch,
    bucket: s3.Bucket,
    method: []const u8,
    path: []const u8,
    /// With its question mark, or empty.
    query: []const u8,
    headers: Headers,

    fn run(gateway: *Gateway, fetch: *Fetch, scratch: *Scratch) Error!void {
        // This node serialized the request, so it is well-formed.
        const request = fetch.request.items;
        const line, const lines = http_headers.partition(
            request[0 .. std.mem.indexOf(u8, request, "\r\n\r\n").? + 2],
            '\n',
        );
        const method, const rest = http_headers.partition(line, ' ');
        const target = std.mem.sliceTo(rest.?, ' ');
        const path = std.mem.sliceTo(target, '?');
        const self = Step{
            .gateway = gateway,
            .fetch = fetch,
            .scratch = scratch,
            .bucket = try fetch.origin.bucket.read(scratch),
            .method = method,
            .path = path,
            .query = target[path.len..],
            .headers = try .parse(scratch, lines.?),
        };
        return if (gateway.lookup) |lookup| self.handleResponse(lookup) else self.begin();
    }

    fn begin(self: Step) Error!void {
        const is_read = http_headers.indexOf(&.{ "GET", "HEAD" }, self.method) != null and
            !self.fetch.flags.has_body;
        if (is_read and try self.send(.object)) return;
        abi_types.bump(&self.fetch.stats().bucket_rejections, 1);
        return if (is_read) self.respond(404, "") else self.respond(405, "Allow: GET, HEAD\r\n");
    }

    /// Send the request for `lookup`. Returns false if there is no such key to request.
    fn send(self: Step, lookup: Lookup) Error!bool {
        const scratch = self.scratch;
        const path = switch (lookup) {
            .object => self.path,
            .directory => try scratch.concat(&.{ self.path, "/" }),
            .fallback => if (self.bucket.fallback.len > 0)
                try scratch.concat(&.{ "/", self.bucket.fallback })
            else
                return false,
        };
        const key = try s3.findKey(scratch, self.bucket.prefix, self.bucket.index, path) orelse {
            return false;
        };
        var headers = if (lookup == .directory)
            Headers{}
        else
            try self.headers.only(scratch, .{request_headers});
        if (self.gateway.ignores_range) {
            headers = try headers.without(scratch, .{http_headers.staticNames(&.{"range"})});
        }
        // The entity tag takes precedence (RFC 9110 section 13.1.3), and the date of a deleted page
        // says nothing about the fallback document.
        if (lookup == .fallback or headers.has("if-none-match")) {
            headers = try headers.without(
                scratch,
                .{http_headers.staticNames(&.{"if-modified-since"})},
            );
        }
        const method = if (lookup == .directory) "HEAD" else self.method;
        const head = try s3.signRequest(
            scratch,
            self.bucket,
            method,
            key,
            try headers.serialize(scratch),
            self.fetch.fetches.loop.wall_s,
        );
        try replaceText(self.fetch.allocator(), &self.gateway.signed_request, head);
        self.gateway.lookup = lookup;
        self.fetch.restart(
            .{
                .memory = self.fetch.allocator(),
                .is_head_method = std.mem.eql(u8, method, "HEAD"),
            },
        );
        return true;
    }

    fn handleResponse(self: Step, lookup: Lookup) Error!void {
        const reading = &self.fetch.reading;
        const headers = try Headers.parse(self.scratch, reading.head.lines);
        switch (reading.head.status) {
            200, 206, 304 => try self.handleObject(lookup, headers),
            412, 416 => |status| {
                const range = try headers.only(
                    self.scratch,
                    .{http_headers.staticNames(&.{"content-range"})},
                );
                if (status == 416 and
                    self.headers.has("if-range") and
                    try self.resendWithoutRange(lookup))
                {
                    return;
                }
                try self.respond(status, try range.serialize(self.scratch));
            },
            else => |status| {
                const code = s3.findErrorCode(reading.body.items);
                if (status == 404 and !std.mem.eql(u8, code, "NoSuchBucket")) {
                    return self.handleMissing(lookup);
                }
                self.fail(code);
            },
        }
    }

    fn handleObject(self: Step, lookup: Lookup, headers: Headers) Error!void {
        const head = &self.fetch.reading.head;
        // Every object has an entity tag. A listing, which a wrong `virtual_hosted` can cause, has
        // none.
        if (head.status != 304 and !headers.has("etag")) return self.fail("without an ETag");
        // A relative reference is also correct if a rewrite has changed the start of the path.
        if (lookup == .directory) {
            const location_line = try self.scratch.concat(&.{
                "Location: ./",
                self.lastSegment(),
                "/",
                self.query,
                "\r\n",
            });
            return self.respond(301, location_line);
        }
        // S3 ignores If-Range, so a resumed download could mix two versions.
        const now_s: i64 = @intCast(self.fetch.fetches.loop.wall_s);
        const is_unwanted_part = head.status == 206 and
            validation.applicableRange(self.headers, .of(headers, now_s), now_s) == null;
        if (is_unwanted_part and try self.resendWithoutRange(lookup)) return;
        const allowed = try headers.only(self.scratch, .{response_headers});
        try replaceText(self.fetch.allocator(), &head.lines, try allowed.serialize(self.scratch));
        if (lookup == .fallback) abi_types.bump(&self.fetch.stats().bucket_fallbacks, 1);
        self.gateway.has_result = true;
    }

    fn handleMissing(self: Step, lookup: Lookup) Error!void {
        // A directory can have any name, such as `v1.2` or `chart.js`.
        if (lookup == .object and try self.send(.directory)) return;
        if (lookup != .fallback and !namesFile(self.path) and try self.send(.fallback)) return;
        try self.respond(404, "");
    }

    /// Request the whole object. Returns false if that has been tried.
    fn resendWithoutRange(self: Step, lookup: Lookup) Error!bool {
        if (self.gateway.ignores_range) return false;
        self.gateway.ignores_range = true;
        return self.send(lookup);
    }

    fn lastSegment(self: Step) []const u8 {
        var segments = std.mem.splitBackwardsScalar(u8, self.path, '/');
        return segments.first();
    }

    /// End the fetch with a response that has no body.
    fn respond(self: Step, status: u16, headers: []const u8) Error!void {
        const lines =
            try std.mem.concat(self.fetch.allocator(), u8, &.{ headers, "Content-Length: 0\r\n" });
        self.fetch.restart(.{
            .memory = self.fetch.allocator(),
            .state = .done,
            .head = .{ .status = status, .lines = lines, .content_length = 0 },
        });
        self.gateway.has_result = true;
    }

    fn fail(self: Step, code: []const u8) void {
        self.fetch.error_text = std.fmt.bufPrint(&self.gateway.error_text, "{d} {s}", .{
            self.fetch.reading.head.status,
            code,
        }) catch "";
        self.fetch.fail(.bucket);
    }
};

/// Extensions that are not among those of `content_type.expectedFor`.
const other_extensions = [_][]const u8{
    ".docx", ".htm", ".html", ".m3u8", ".m4s", ".md",   ".mpd", ".php", ".pptx",
    ".srt",  ".tar", ".vtt",  ".xlsx", ".xml", ".yaml", ".yml",
};

/// Whether a path has a well-known file extension or a hidden segment, such as `/.env`. Any other
/// dot may be part of a route of a single-page application, such as `/users/jane.doe`.
fn namesFile(path: []const u8) bool {
    if (std.mem.startsWith(u8, path, ".") or std.mem.indexOf(u8, path, "/.") != null) return true;
    for (other_extensions) |extension| {
        if (std.ascii.endsWithIgnoreCase(path, extension)) return true;
    }
    return content_type.expectedFor(path) != null;
}

fn replaceText(memory: std.mem.Allocator, owned: *[]const u8, text: []const u8) Error!void {
    const copy = try memory.dupe(u8, text);
    memory.free(owned.*);
    owned.* = copy;
}
