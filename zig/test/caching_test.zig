//! Fuzzes the caching rules with mutated headers. No input may cause a panic, at any size of the
//! scratch buffer, and the invariants that protect clients must hold.

const std = @import("std");
const caching = @import("neurocache").caching;
const testing = std.testing;
const Header = caching.headers.Header;
const Headers = caching.headers.Headers;
const Scratch = caching.Scratch;

const now_s = 1_700_000_000;
const directives = [_][]const u8{
    "max-age=60, public",
    "s-maxage=99999999999, stale-if-error=4294967295",
    "no-cache=\"set-cookie, x\\y\"",
    "private=x, stale-while-revalidate=9",
    "max-stale, min-fresh=5",
    "max-age=8+4;NeuroCache",
    "a=(1.5 \"q\";b=?0), c=:aGk=:, d=%\"%c3%bc\"",
    "must-understand, e=@-999999999999999",
    "no-store",
};
const dates = [_][]const u8{
    "Tue, 14 Nov 2023 22:13:20 GMT",
    "Mon, 01 Jan 0001 00:00:00 GMT",
    "Fri, 31 Dec 9999 23:59:60 GMT",
    "Sunday, 06-Nov-94 08:49:37 GMT",
    "Sun Nov  6 08:49:37 1994",
};
const entity_tags = [_][]const u8{ "\"a\"", "W/\"a--gzip\"", "\"-br\"", "\"\"", "*, \"a\\\"" };
const weighted = [_][]const u8{
    "gzip, br, zstd",
    "x-gzip;q=0.50, *;q=0, identity;q=1.000",
    "de, en;q=0.9",
};
const uris = [_][]const u8{ "../../a/%2e/b.css?q#f", "//u@[::1]:80/..", "http://h:/.", "?", "x" };
const samples = [_]struct { names: []const []const u8, values: []const []const u8 }{
    .{
        .names = &.{
            "Cache-Control",
            "CDN-Cache-Control",
            "Surrogate-Control",
            "neurocache-grace",
            "Pragma",
        },
        .values = &directives,
    },
    .{
        .names = &.{ "Date", "Expires", "Last-Modified", "If-Modified-Since", "If-Range" },
        .values = &dates,
    },
    .{ .names = &.{ "ETag", "If-None-Match", "If-Range" }, .values = &entity_tags },
    .{
        .names = &.{ "Accept-Encoding", "Accept-Language", "Content-Encoding" },
        .values = &weighted,
    },
    .{ .names = &.{ "Location", "Content-Location", "Destination" }, .values = &uris },
    .{
        .names = &.{ "Vary", "Connection", "Surrogate-Key" },
        .values = &.{ "Accept-Encoding, accept-language", "x, Set-Cookie" },
    },
    .{ .names = &.{ "Age", "Content-Length" }, .values = &.{ "5", "99999999999999999999" } },
    .{
        .names = &.{ "Via", "CDN-Loop", "Cookie", "Max-Forwards", "X_Real-IP" },
        .values = &.{ "1.1 a, 1.0 b;c", "neurocache_a=1; b=2", "0" },
    },
    .{ .names = &.{"Refresh"}, .values = &.{"5; url='http://o:81/a'"} },
    .{
        .names = &.{"Range"},
        .values = &.{
            "bytes=0-1,500-,-3,90-99",
            "bytes=18446744073709551614-99999999999999999999",
        },
    },
    .{
        .names = &.{"Content-Range"},
        .values = &.{ "bytes 0-9/10", "bytes 0-9999999999999999999/*" },
    },
    .{
        .names = &.{ "Cache-Groups", "Cache-Group-Invalidation", "Content-Digest" },
        .values = &.{ "\"a\", \"b\\\\\";x", "sha-256=:AAAA:" },
    },
    .{ .names = &.{ "Set-Cookie", "Authorization", "Content-Type" }, .values = &.{"text/css; a"} },
};

const Message = struct {
    lines: [8]Header,
    values: [8][96]u8,

    fn generate(self: *Message, random: std.Random) Headers {
        const count = random.uintAtMost(usize, self.lines.len);
        for (self.lines[0..count], self.values[0..count]) |*line, *buffer| {
            const sample = pick(random, &samples);
            var value = std.ArrayList(u8).initBuffer(buffer);
            value.appendSliceAssumeCapacity(pick(random, sample.values));
            for (0..random.uintAtMost(usize, 3)) |_| {
                const at = random.uintAtMost(usize, value.items.len);
                switch (random.uintLessThan(u8, 8)) {
                    0 => value.shrinkRetainingCapacity(at),
                    1, 2 => _ = if (at < value.items.len) value.orderedRemove(at),
                    3 => value.insertAssumeCapacity(at, random.int(u8)),
                    else => value.insertAssumeCapacity(
                        at,
                        pick(random, "\"\\,;= \t09-./:%()*+?#@[]"),
                    ),
                }
            }
            line.* = .{ .name = pick(random, sample.names), .value = value.items };
        }
        return .{ .lines = self.lines[0..count] };
    }
};

fn pick(random: std.Random, items: anytype) @TypeOf(items[0]) {
    return items[random.uintLessThan(usize, items.len)];
}

/// Take one response through storing, reuse and revalidation. Returns whether it was stored.
fn exercise(
    scratch: *Scratch,
    random: std.Random,
    request_headers: Headers,
    received: Headers,
    update: Headers,
) !bool {
    const policy = caching.types.Policy{ .options = std.mem.zeroInit(caching.SiteOptions, .{
        .cache = .{
            .default_ttl_s = 30,
            .heuristic_percent = 10,
            .object_bytes_max = 100 << 20,
            .stale_when_disconnected_s = 86_400,
            .request_directives = random.boolean(),
            .check_content_type = true,
        },
    }) };
    const request = caching.types.Request{
        .uri = pick(random, &[_][]const u8{
            "http://h/a/b?q",
            "http://[::1]/x.cs%73",
            "http://h/%",
        }),
        .headers = request_headers,
        .has_session_cookie = random.boolean(),
        .requests_per_s = pick(random, &[_]f64{
            0,
            1e-300,
            1,
            std.math.inf(f64),
            std.math.nan(f64),
        }),
    };
    const status = pick(random, &[_]u16{ 200, 200, 201, 206, 302, 404, 599 });
    var response = caching.types.Response{
        .status = status,
        .headers = received,
        .request_time_s = now_s - 2,
        .response_time_s = now_s,
    };
    _ = try caching.digest.find(scratch, status, received);
    try checkProxying(scratch, random, request, status, received);
    const total_bytes = pick(random, &[_]u64{ 0, 1000, std.math.maxInt(u64) });
    try checkRanges(request_headers.first("range") orelse "", total_bytes);

    const outcome = try caching.evaluation.evaluate(scratch, request, response, &policy);
    if (outcome == .pass) return false;
    const entry = outcome.store.entry;
    try checkReuse(scratch, request, entry, &policy);

    const validators = caching.validation.Validators.of(entry.headers, now_s);
    _ = caching.validation.isNotModified(request_headers, validators, now_s);
    _ = caching.validation.applicableRange(request_headers, validators, now_s);
    _ = caching.validation.mayUpdate(validators, .of(update, now_s));
    _ = caching.validation.matchesHead(entry.headers, 5, update);
    _ = try caching.validation.preconditions(scratch, entry.headers, now_s);
    response.headers = update;
    const stored = caching.evaluation.Stored{
        .status = status,
        .headers = entry.headers,
        .surrogate_control = entry.surrogate_control,
        .tags = entry.tags,
    };
    const updated = try caching.evaluation.evaluateUpdate(
        scratch,
        request,
        stored,
        response,
        &policy,
    );
    if (updated.storability.is_allowed) {
        try testing.expect(!updated.entry.headers.has("set-cookie"));
    }
    return true;
}

fn checkProxying(
    scratch: *Scratch,
    random: std.Random,
    request: caching.types.Request,
    status: u16,
    received: Headers,
) !void {
    const invalidated = try caching.invalidation.find(
        scratch,
        "MOVE",
        request.uri,
        request.headers,
        status,
        received,
    );
    for (invalidated.uris) |uri| {
        try testing.expectStringStartsWith(
            uri,
            request.uri[0..std.mem.indexOfScalarPos(u8, request.uri, "http://".len, '/').?],
        );
    }
    const hop = caching.forwarding.Hop{
        .cdn_id = "a",
        .client_address = "::1",
        .scheme = "http",
        .authority = "h",
        .is_relayed = random.boolean(),
    };
    try testing.expect(
        !(try caching.forwarding.requestHeaders(scratch, request.headers, hop)).has("connection"),
    );
    _ = caching.forwarding.isLoop(request.headers, hop.cdn_id);
    _ = try caching.location_rewrite.apply(
        scratch,
        try caching.forwarding.responseHeaders(scratch, received, 1),
        "http://o:81",
        "h",
        "https://h",
    );
    _ = try caching.location_rewrite.replacePrefix(scratch, received, &.{
        .{ .origin = "/a" },
        .{ .origin = "", .public = "/b" },
    }, "http://o:81");
}

fn checkReuse(
    scratch: *Scratch,
    request: caching.types.Request,
    entry: caching.evaluation.Entry,
    policy: *const caching.types.Policy,
) !void {
    for ([_][]const u8{ "set-cookie", "connection", "age", "surrogate-control" }) |name| {
        try testing.expect(!entry.headers.has(name));
    }
    try testing.expect(
        entry.audience.includes(request.headers.has("authorization"), request.has_session_cookie),
    );
    const values = try caching.vary.storageValues(
        scratch,
        entry.vary_names,
        request.headers,
        entry.headers,
    );
    try testing.expect(
        try caching.vary.matches(scratch, entry.vary_names, values, request.headers),
    );
    _ = try caching.vary.preferredLanguage(scratch, request.headers);

    const reuse = try caching.reuse.decide(scratch, request.headers, .{
        .born_s = entry.freshness.born_s,
        .expires_s = entry.freshness.expiresS(),
        .stale_while_revalidate_s = entry.freshness.stale_while_revalidate_s,
        .stale_if_error_s = entry.freshness.stale_if_error_s,
        .must_validate = entry.freshness.source == .no_cache,
        .may_serve_stale = entry.freshness.may_serve_stale,
        .provenance = entry.provenance,
    }, now_s + 61, policy);
    if (reuse.is_allowed) {
        try testing.expect(
            entry.freshness.may_serve_stale or entry.freshness.expiresS() > now_s + 61,
        );
    }
}

fn checkRanges(value: []const u8, total: u64) !void {
    var buffer: [caching.range.ranges_max]caching.range.Span = undefined;
    const selection = caching.range.select(value, total, &buffer);
    if (selection == .spans) {
        for (selection.spans, 0..) |span, index| {
            try testing.expect(span.length > 0 and span.end() <= total);
            for (selection.spans[0..index]) |other| {
                try testing.expect(other.end() < span.offset or span.end() < other.offset);
            }
        }
    }
}

test "mutated headers never cause a panic or break an invariant of the caching rules" {
    var generator = std.Random.DefaultPrng.init(9111);
    const random = generator.random();
    var messages: [3]Message = undefined;
    var buffer: [32768]u8 = undefined;
    var stored_count: usize = 0;
    for (0..200_000) |round| {
        const is_scarce = round % 8 == 0;
        var scratch = Scratch.init(
            buffer[0..if (is_scarce) random.uintLessThan(usize, 2048) else buffer.len],
        );
        const is_stored = exercise(
            &scratch,
            random,
            messages[0].generate(random),
            messages[1].generate(random),
            messages[2].generate(random),
        ) catch |err| {
            if (is_scarce and err == error.OutOfMemory) continue;
            std.debug.print("failed in round {d}\n", .{round});
            return err;
        };
        stored_count += @intFromBool(is_stored);
    }
    try testing.expect(stored_count > 10_000);
}
