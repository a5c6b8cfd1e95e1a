//! Fuzz targets for the bytes that an origin sends. rules_fuzz.zig lists them for fuzz.zig.

const std = @import("std");
const cache_control = @import("../src/http/caching/cache_control.zig");
const evaluation = @import("../src/http/caching/evaluation.zig");
const http_headers = @import("../src/http/headers.zig");
const request_rules = @import("../src/rules/origin/request_rules.zig");
const response_rules = @import("../src/rules/origin/response_rules.zig");
const char_scan = @import("../src/http/char_scan.zig");
const types = @import("../src/http/caching/types.zig");
const Decision = @import("../src/rules/rule_table.zig").Decision;
const Headers = http_headers.Headers;
const Lines = @import("../src/http/response_parser.zig").Lines;
const Options = @import("../src/upstream/origin_state.zig").Options;
const Request = @import("../src/http/request_semantics.zig").Request;
const ResponseReader = @import("../src/upstream/response_reader.zig").ResponseReader;
const Scratch = @import("../src/http/scratch.zig").Scratch;
const Site = @import("../src/rules/site_table.zig").Site;
const check = @import("rules_fuzz.zig").check;
const SiteOptions = @import("../src/site_options.zig").SiteOptions;
const mem = std.mem;

const now_s = 1_800_000_000;
const client_address = "192.0.2.1";
const options = mem.zeroInit(Options, .{ .head_bytes_max = 8192, .field_count_max = 100 });
const policy = types.Policy{
    .options = mem.zeroInit(SiteOptions, .{ .cache = .{
        .default_ttl_s = 60,
        .heuristic_percent = 10,
        .object_bytes_max = 100 << 20,
        .stale_when_disconnected_s = 86_400,
        .check_content_type = true,
    } }),
    .targets = [_][]const u8{cache_control.rule_header} ++ cache_control.default_targets,
};
var buffer: [1 << 20]u8 = undefined;

/// Texts that mutations insert.
pub const dictionary = [_][]const u8{
    "\r\n",
    "\n",
    ", ",
    "\"",
    "=",
    ";",
    " ",
    "*",
    "0",
    "4294967295",
    "9223372036854775807",
    "206",
    "304",
    "502",
    "W/",
    ", private",
    ", no-store",
    ", no-cache",
    ", must-understand",
    ", public",
    ", s-maxage=",
    ", stale-if-error=",
    ", no-transform",
    "\r\nCache-Control: ",
    "\r\nCDN-Cache-Control: ",
    "\r\nSurrogate-Control: ",
    "\r\nNeuroCache-Control: ",
    "\r\nConnection: ",
    "\r\nContent-Length: ",
    "\r\nSet-Cookie: a=1",
    "\r\nVary: Cookie",
    "\r\nAuthorization: a",
    "\r\nCookie: user=a",
    "\r\nContent-Encoding: ",
    "\r\nPragma: no-cache",
};

pub const responses = [_][]const u8{
    "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nA: b\r\n c\r\n\r\nhello",
    "HTTP/1.1 103\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" ++
        "2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\nA: b\r\n\r\n",
    "HTTP/1.0 200\nConnection: close\n\nhello",
};

/// The input is a response, which must be read alike in one piece and in many.
pub fn readResponse(input: []const u8) !void {
    var readers: [2]ResponseReader = @splat(.{ .memory = std.heap.c_allocator });
    defer for (&readers) |*reader| reader.deinit();
    const whole, const split = .{ &readers[0], &readers[1] };
    const is_valid = read(whole, input, input.len + 1);
    try check(is_valid == read(split, input, 1 + input.len % 7), error.SplitChangesValidity);
    if (!is_valid) return;
    inline for (.{ "state", "keeps_alive", "has_extra_bytes", "interim_count" }) |name| {
        try check(@field(whole, name) == @field(split, name), error.SplitChangesFraming);
    }
    try check(
        mem.eql(u8, whole.head.lines, split.head.lines) and
            mem.eql(u8, whole.body.items, split.body.items),
        error.SplitChangesContent,
    );
    try check(
        whole.body.items.len <= whole.head.content_length orelse input.len,
        error.BodyExceedsLength,
    );
}

fn read(reader: *ResponseReader, input: []const u8, piece_bytes: usize) bool {
    var pieces = mem.window(u8, input, piece_bytes, piece_bytes);
    while (pieces.next()) |piece| reader.take(piece, &options) catch return false;
    reader.takeEnd();
    return true;
}

const request_seed = " HTTP/1.1\r\nHost: site.test\r\nAccept-Encoding: gzip, br;q=0.5\r\n" ++
    "Cookie: lang=de; wp_a=2; ad=1\r\n";
const update_start = "HTTP/1.1 304";
const update_seed = "\r\n\r\n" ++ update_start ++
    " \r\nETag: \"a\"\r\nVary: Accept\r\nCache-Control: max-age=9\r\n\r\n";
pub const exchanges = [_][]const u8{
    "GET /override/a" ++ request_seed ++
        "\r\nHTTP/1.1 200 OK\r\nContent-Type: text/html\r\nETag: \"a\"\r\nSet-Cookie: a=1\r\n" ++
        "Cache-Control: max-age=5, private=\"A\", stale-while-revalidate=5\r\nX-Tags: a,b" ++
        update_seed,
    "GET /cap/a.css" ++ request_seed ++
        "Accept: application/rss+xml\r\n\r\nHTTP/1.1 200 OK\r\nContent-Type: text/css\r\n" ++
        "Age: 1\r\n" ++
        "Date: Fri, 15 Jan 2027 08:00:00 GMT\r\nExpires: Saturday, 16-Jan-27 08:00:00 GMT\r\n" ++
        "Last-Modified: Sun Nov  6 08:49:37 1994" ++
        update_seed,
    "GET /edit/a" ++ request_seed ++
        "X-Key: 1\r\nIf-None-Match: W/\"a\"\r\n\r\nHTTP/1.1 206 \r\n" ++
        "Content-Range: bytes 0-1/9\r\n" ++
        "CDN-Cache-Control: max-age=5, a=(1.5 :YQ==:);b=%\"c\"\r\nCache-Groups: \"a\"" ++
        update_seed,
    "GET /img/a?b" ++ request_seed ++
        "\r\nHTTP/1.1 301 \r\nLocation: http://origin:81/base/a\r\nRefresh: 1; url='/base/'\r\n" ++
        "Surrogate-Control: max-age=5+5;neurocache" ++ update_seed,
    "HEAD /force/a" ++ request_seed ++
        "\r\nHTTP/1.1 502 \r\nContent-Length: 9\r\nCache-Control: no-store" ++ update_seed,
};

/// Take a miss through the site's rules and the caching rules. The input is the origin's response,
/// followed by the 304 that revalidates it.
pub fn handleMiss(
    site: *const Site,
    decision: *const Decision,
    request: *const Request,
    input: []const u8,
) !void {
    var scratch = Scratch.init(&buffer);
    const miss = try Miss.start(&scratch, site, decision, request);
    const response, const is_private = try miss.receive(input, null) orelse return;
    const outcome = try evaluation.evaluate(&scratch, miss.request.message, response, &policy);
    if (outcome != .store) return;
    const entry = outcome.store.entry;
    try miss.checkStored(entry, is_private);

    const rest = input[mem.lastIndexOf(u8, input, update_start) orelse return ..];
    const update, const has_become_private = try miss.receive(rest, .{
        .status = response.status,
        .headers = entry.headers,
    }) orelse return;
    const stored = evaluation.Stored{
        .status = response.status,
        .headers = entry.headers,
        .surrogate_control = entry.surrogate_control,
        .tags = entry.tags,
    };
    const updated = try evaluation.evaluateUpdate(
        &scratch,
        miss.request.message,
        stored,
        update,
        &policy,
    );
    // A stored targeted header takes precedence over the Cache-Control of the 304 (RFC 9213 section
    // 2.2).
    const is_targeted = entry.surrogate_control.len > 0 or entry.headers.has("cdn-cache-control");
    if (updated.storability.is_allowed) {
        try miss.checkStored(updated.entry, has_become_private and !is_targeted);
    }
}

const Miss = struct {
    scratch: *Scratch,
    site: *const Site,
    decision: *const Decision,
    request: request_rules.CacheRequest,
    path: []const u8,

    fn start(
        scratch: *Scratch,
        site: *const Site,
        decision: *const Decision,
        client: *const Request,
    ) !Miss {
        const authority = client.authority.slice();
        const key = site.writeKey(client, try scratch.alloc(u8, client.head.bytes.len + 16)).?;
        const lines = try scratch.alloc(http_headers.Header, client.head.headers.len);
        for (client.head.headers, lines) |header, *line| {
            line.* = .{
                .name = header.name(client.head.bytes),
                .value = header.value(client.head.bytes),
            };
        }
        const request = try request_rules.prepare(
            scratch,
            site,
            decision,
            client.head.method,
            key,
            .{ .lines = lines },
            .{
                .cdn_id = "nc",
                .client_address = client_address,
                .scheme = "http",
                .authority = authority,
            },
        );
        try checkDerivedRequests(scratch, site, request, key);

        const is_cached = !decision.bypasses_cache;
        const target = try request_rules.target(
            scratch,
            site,
            decision,
            client.target,
            key,
            authority,
            is_cached,
        );
        for (target) |byte| try check(byte > ' ', error.TargetBreaksRequestLine);
        const sent = try request_rules.headers(
            scratch,
            site,
            decision,
            request.message.headers,
            .{
                .key = key,
                .client_address = client_address,
                .is_cached = is_cached,
                .lacks_proxy_headers = false,
            },
        );
        try checkHeaders(sent, &.{ "content-length", "x-secret", "x-neurocache-cookie-lang" });
        try check(sent.lines[0].is("host") and sent.single("host") != null, error.HostIsNotFirst);
        return .{
            .scratch = scratch,
            .site = site,
            .decision = decision,
            .request = request,
            .path = mem.sliceTo(client.target, '?'),
        };
    }

    fn checkDerivedRequests(
        scratch: *Scratch,
        site: *const Site,
        request: request_rules.CacheRequest,
        key: []const u8,
    ) !void {
        try check(
            mem.endsWith(u8, try request_rules.collapseKey(scratch, request), key),
            error.CollapseKeyLosesUrl,
        );
        const anonymous =
            try request_rules.anonymize(scratch, site, request, site.key.selecting_names, "::1");
        try check(
            !anonymous.message.isPersonal() and
                anonymous.unkeyed.len <= site.key.selecting_names.len,
            error.BackgroundRequestIsPersonal,
        );
    }

    /// Return the input of the caching rules and whether the origin has marked it private, or null
    /// if the response is malformed.
    fn receive(
        self: Miss,
        input: []const u8,
        stored: ?response_rules.Head,
    ) !?struct { types.Response, bool } {
        const scratch = self.scratch;
        var reader = ResponseReader{ .memory = std.heap.c_allocator };
        defer reader.deinit();
        if (!read(&reader, input, input.len + 1) or reader.state == .head) return null;
        const head = reader.head;
        var lines: std.ArrayList(http_headers.Header) = .empty;
        var parsed = Lines{ .rest = try scratch.concat(&.{head.lines}) };
        while (parsed.next()) |line| {
            try scratch.append(&lines, .{ .name = line.name, .value = line.value });
        }
        try check(parsed.rest.len == 0, error.HeaderLineIsLost);

        const received = try response_rules.receive(
            scratch,
            self.site,
            self.decision,
            .{ .lines = lines.items },
            .{
                .minor_version = head.minor_version,
                .origin_url = "http://origin:81",
                .origin_host = null,
                .scheme = "http",
                .authority = "site.test",
                .now_s = now_s,
            },
        );
        const transformed = try response_rules.transform(
            scratch,
            self.site,
            self.decision,
            self.request,
            .{
                .method = self.request.method,
                .path = self.path,
                .status = head.status,
                .headers = received,
                .body_length = head.content_length,
                .now_s = now_s,
                .stored = stored,
            },
        );
        try checkTransformed(scratch, head.status, received, transformed);
        const directives = try cache_control.ofResponse(
            scratch,
            received,
            cache_control.default_targets,
        );
        return .{
            .{
                .status = head.status,
                .headers = transformed.evaluated,
                .body_length = head.content_length,
                .request_time_s = now_s - 1,
                .response_time_s = now_s,
            },
            directives.isUnqualified(.private),
        };
    }

    fn checkTransformed(
        scratch: *Scratch,
        status: u16,
        received: http_headers.Headers,
        transformed: response_rules.Transformed,
    ) !void {
        const restored = try transformed.withCookies(scratch);
        try checkHeaders(try restored.forClient(scratch), &.{
            "x-tags",
            "surrogate-key",
            "surrogate-control",
        });
        // A 404 loses its optional cookies.
        try check(
            restored.headers.has("set-cookie") == received.has("set-cookie") or status == 404,
            error.CookieIsLost,
        );
        try check(
            transformed.body == .unchanged or !transformed.headers.has("content-length"),
            error.LengthOfOtherBody,
        );
    }

    fn checkStored(self: Miss, entry: evaluation.Entry, is_private: bool) !void {
        try checkHeaders(entry.headers, &.{
            "set-cookie",
            "content-length",
            "surrogate-key",
            "surrogate-control",
        });
        try check(
            !is_private or mem.startsWith(u8, self.path, "/force/"),
            error.PrivateResponseIsStored,
        );
    }
};

/// Check that the headers can be sent, and that none is internal, hop-by-hop or `forbidden`.
fn checkHeaders(headers: Headers, comptime forbidden: []const []const u8) !void {
    for (headers.lines) |line| {
        try check(
            char_scan.isToken(line.name) and mem.indexOfAny(u8, line.value, "\r\n\x00") == null,
            error.MalformedHeader,
        );
    }
    const never = [_][]const u8{
        cache_control.rule_header,
        cache_control.grace_header,
        "connection",
        "transfer-encoding",
    };
    try check(
        !headers.hasAny(http_headers.staticNames(never ++ forbidden)),
        error.HeaderIsNotRemoved,
    );
}
