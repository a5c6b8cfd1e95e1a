//! Fuzz targets for site rules, run by fuzz.zig. A target fails if it panics or returns an error.

const std = @import("std");
const abi_types = @import("../src/shared/abi_types.zig");
const geo_database = @import("../src/net/geo_database.zig");
const dot_segments = @import("../src/http/dot_segments.zig");
const request_parser = @import("../src/http/request_parser.zig");
const request_semantics = @import("../src/http/request_semantics.zig");
const origin_fuzz = @import("origin_fuzz.zig");
const page_fuzz = @import("page_fuzz.zig");
const rate_limit = @import("../src/rules/rate_limit.zig");
const response_headers = @import("../src/rules/response_headers.zig");
const rule_table = @import("../src/rules/rule_table.zig");
const signed_url = @import("../src/rules/access/signed_url.zig");
const url_template = @import("../src/rules/url_template.zig");
const Address = @import("../src/net/remote_address.zig").Address;
const PathPattern = @import("../src/rules/path_pattern.zig").PathPattern;
const Table = @import("../src/rules/site_table.zig").Table;
const Writer = std.Io.Writer;
const mem = std.mem;

pub const Target = struct {
    run: *const fn ([]const u8) anyerror!void,
    seeds: []const []const u8,
    /// Texts that mutations insert.
    dictionary: []const []const u8 = &request_dictionary,
};

const request_dictionary = [_][]const u8{
    "/",         "//",     ".",        "..",              "/../",
    "\\",        ";",      "*",        "%",               "%25",
    "%2e",       "%2E",    "%2f",      "%5c",             "%00",
    "%20",       "%3b",    "%3f",      "%61",             "%7E",
    "%d1",       "25",     "a",        "A",               "?",
    "&",         "=",      ",",        ": ",              "\r\n",
    " ",         "://",    "304",      "Vary",            "Origin",
    "nc_prefix", "nc_key", "Cookie: ", "X-Secret: 1\r\n",
};

var arena = std.heap.ArenaAllocator.init(std.heap.c_allocator);
var scratch: rule_table.Scratch = undefined;
var buffers: [3][1 << 17]u8 = undefined;
var buckets = mem.zeroes(rate_limit.Buckets);
var stats = abi_types.Stats{};
var site_table: *Table = undefined;
var table_seeds: [1][]const u8 = undefined;

/// Return the target with this name. `table` is the encoded site table of the last three targets,
/// or a MaxMind DB file for `geo`.
pub fn init(name: []const u8, table: []const u8) !Target {
    table_seeds[0] = table;
    if (mem.eql(u8, name, "geo")) return .{ .run = locateAddresses, .seeds = &table_seeds };
    site_table = try Table.create(table);
    const Name = enum { path, template, signature, response, page, miss, request, table };
    return switch (std.meta.stringToEnum(Name, name) orelse return error.UnknownTarget) {
        .path => .{ .run = matchPath, .seeds = &.{ "/a/*?/a/b", "*.css?/a.css" } },
        .template => .{ .run = expandTemplates, .seeds = &.{ "/img/a/b", "/img" } },
        .signature => .{ .run = verifySignature, .seeds = &signed_targets },
        .response => .{
            .run = origin_fuzz.readResponse,
            .seeds = &origin_fuzz.responses,
            .dictionary = &origin_fuzz.dictionary,
        },
        .page => .{
            .run = page_fuzz.readPage,
            .seeds = &page_fuzz.pages,
            .dictionary = &page_fuzz.dictionary,
        },
        .miss => .{
            .run = handleMiss,
            .seeds = &origin_fuzz.exchanges,
            .dictionary = &origin_fuzz.dictionary,
        },
        .request => .{ .run = handleRequest, .seeds = &exchanges },
        .table => .{ .run = decodeTable, .seeds = &table_seeds },
    };
}

pub fn check(is_true: bool, failure: anyerror) !void {
    if (!is_true) return failure;
}

fn contains(text: []const u8, part: []const u8) bool {
    return mem.indexOf(u8, text, part) != null;
}

/// The input is a pattern, `?` and a path.
fn matchPath(input: []const u8) !void {
    const text, const raw = mem.cutScalar(u8, input, '?') orelse return;
    _ = arena.reset(.retain_capacity);
    const pattern = try PathPattern.init(arena.allocator(), text);
    const path = &scratch.path;
    path.normalize(raw);
    for (path.readings[1..]) |reading| {
        try check(
            reading[0] == '/' and !contains(reading, "//") and !contains(reading, "/../"),
            error.ReadingIsNotResolved,
        );
    }
    try check(
        pattern.written.matches(.exact, raw) == matchesByBacktracking(text, raw),
        error.WildcardDiffersFromReference,
    );
    try check(
        pattern.capture(path) != null or !pattern.matches(.literal, path),
        error.CaptureDiffersFromMatch,
    );
    const is_denied = pattern.matches(.broad, path);
    try check(is_denied or !pattern.matches(.decoded, path), error.DecodedIsNotBroad);
    if (!pattern.matches(.strict, path)) return;
    try check(!path.has_parent, error.StrictHidesParent);
    // A `*` can match part of an escape, which then has no equivalent in the other modes.
    if (contains(raw, "%") or contains(text, "%") or !mem.startsWith(u8, raw, "/")) return;
    try check(
        is_denied and pattern.matches(.decoded, path) and pattern.matches(.literal, path),
        error.StrictIsNotNarrowest,
    );

    // No other spelling of the path avoids a rule that denies it.
    if (raw.len > 1024 or !path.is_unambiguous) return;
    for ([_][]const u8{ "%", "%25" }) |escape| {
        var out = Writer.fixed(&buffers[0]);
        try out.writeAll("/;x/\\");
        for (raw[1..]) |byte| try out.print("{s}{x:0>2}", .{ escape, std.ascii.toUpper(byte) });
        path.normalize(out.buffered());
        try check(pattern.matches(.broad, path), error.SpellingAvoidsRule);
    }
}

fn matchesByBacktracking(pattern: []const u8, text: []const u8) bool {
    var in_pattern: usize = 0;
    var in_text: usize = 0;
    var retry: ?[2]usize = null;
    while (in_text < text.len) {
        if (in_pattern < pattern.len and pattern[in_pattern] == '*') {
            in_pattern += 1;
            retry = .{ in_pattern, in_text + 1 };
        } else if (in_pattern < pattern.len and pattern[in_pattern] == text[in_text]) {
            in_pattern += 1;
            in_text += 1;
        } else {
            in_pattern, in_text = retry orelse return false;
            retry.?[1] += 1;
        }
    }
    return mem.allEqual(u8, pattern[in_pattern..], '*');
}

/// The input is a path.
fn expandTemplates(input: []const u8) !void {
    _ = arena.reset(.retain_capacity);
    scratch.path.normalize(mem.sliceTo(input[0..@min(input.len, 4096)], '?'));
    for ([_][2][]const u8{
        .{ "/img/*", "/public/$1" },
        .{ "/img*", "/public/$1" },
        .{ "/img/*/*", "/public/$2$1/x" },
        .{ "/img/*", "/public/.$1.a" },
        .{ "/img*", "/$1" },
        .{ "/img/*", "/public/get?a=$1&b=1" },
    }) |rule| {
        const from, const to = rule;
        const pattern = try PathPattern.init(arena.allocator(), from);
        const captures = pattern.capture(&scratch.path) orelse continue;
        if (try url_template.isTraversal(to, &captures, &scratch.temporary)) continue;
        var out = Writer.fixed(&buffers[0]);
        try url_template.expand(&out, to, &captures);
        const result = out.buffered();
        try check(
            !mem.startsWith(u8, result, "//") and !mem.startsWith(u8, result, "/\\"),
            error.PathBecomesHost,
        );
        const path, const query = mem.cutScalar(u8, result, '?') orelse .{ result, "a=&b=" };
        try check(
            mem.countScalar(u8, query, '&') == 1 and mem.countScalar(u8, query, '=') == 2,
            error.CaptureAddsParameter,
        );
        if (!mem.startsWith(u8, to, "/public/")) continue;
        try checkStaysBelow("/public", path);
    }
}

fn checkStaysBelow(comptime directory: []const u8, raw: []const u8) !void {
    scratch.signed_prefix.normalize(raw);
    for (scratch.signed_prefix.readings) |reading| {
        try check(
            mem.eql(u8, reading, directory) or mem.startsWith(u8, reading, directory ++ "/"),
            error.PathLeavesDirectory,
        );
    }
}

const signed_targets = [_][]const u8{
    "/paid/a?x=1&nc_expires=2000&nc_key=k&nc_signature=83M32nc3FozhyAKmbTUqUKrs2QcRmS0fDjztw_geyck",
    "/paid/b?nc_expires=2000&nc_key=k&nc_prefix=/paid/&" ++
        "nc_signature=mOaXdCWgknyspgzifknyYe-Lbs6GpqCPfwwKUjOZjEg",
};

/// The input is a request target.
fn verifySignature(input: []const u8) !void {
    const raw, const query = mem.cutScalar(u8, input, '?') orelse return;
    scratch.path.normalize(raw);
    const url = signed_url.Url{ .authority = "site.test", .path = &scratch.path, .query = query };
    const keys = [_]signed_url.Key{.{ .id = "k", .secret = "secret" }};
    const unsigned = signed_url.withoutSignature(query, &buffers[0]);
    try check(
        !mem.startsWith(u8, unsigned, "nc_signature=") and !contains(unsigned, "&nc_signature="),
        error.SignatureIsKept,
    );
    if (signed_url.verify(&keys, url, 2000, &scratch.temporary, &scratch.signed_prefix) != null) {
        for (signed_targets) |target| {
            try check(!mem.eql(u8, input, target), error.ValidUrlIsRejected);
        }
        return;
    }
    try check(
        signed_url.verify(&keys, url, 2001, &scratch.temporary, &scratch.signed_prefix) == .expired,
        error.UrlDoesNotExpire,
    );
    if (contains(query, "nc_prefix=/paid/")) return checkStaysBelow("/paid", raw);
    try check(
        mem.eql(u8, raw, "/paid/a") and mem.eql(u8, unsigned, "x=1"),
        error.OtherUrlIsAccepted,
    );
}

const response_seed = "\r\n\r\n200\r\nContent-Type: text/html\r\nVary: Accept\r\nX-Secret: 1\r\n";
const exchanges = [_][]const u8{
    "GET /old/a?b=1&utm_a=2 HTTP/1.1\r\nHost: site.test\r\nOrigin: https://a.example.org" ++
        response_seed,
    "GET /img/a?debug=1 HTTP/1.1\r\nHost: site.test\r\nCookie: lang=de; wp_a=1\r\n" ++
        "User-Agent: Android bot" ++
        response_seed,
    "POST /admin/a HTTP/1.1\r\nHost: site.test\r\n" ++
        "Authorization: Basic dGVhbTpvcGVuLXNlc2FtZQ==\r\nContent-Length: 9" ++
        response_seed,
    "OPTIONS /a HTTP/1.1\r\nHost: site.test\r\nOrigin: https://a.example.org\r\n" ++
        "Access-Control-Request-Method: PUT\r\n" ++
        "Access-Control-Request-Headers: x-a, b" ++ response_seed,
    "GET /search HTTP/1.1\r\nHost: site.test\r\nX_User: a\r\nCookie: neurocache_pass=12" ++
        @as([86]u8, @splat('0')) ++ "; neurocache_puzzle=12" ++ @as([78]u8, @splat('0')) ++
        response_seed,
    "GET " ++ signed_targets[1] ++ " HTTP/1.1\r\nHost: site.test" ++ response_seed,
};

/// Parse the request at the start of `input`, and evaluate its rules. Returns null if it is
/// rejected.
fn evaluate(
    table: *const Table,
    input: []const u8,
    request: *request_semantics.Request,
) ?rule_table.Decision {
    const storage = struct {
        var headers: [2][128]request_semantics.Header = undefined;
        var derived: request_semantics.Request = undefined;
    };
    if (request_parser.parse(input, .{}, &storage.headers[0], &request.head) != .complete) {
        return null;
    }
    if (request_semantics.interpret(request) != 0) return null;
    request.target = dot_segments.remove(request.target, &buffers[0]) orelse return null;
    const site = table.find(request.authority.slice());
    request.has_session_cookie = request.has(.cookie) and !site.cookies.areAllOf(request);
    const key = site.writeKey(request, &buffers[1]) orelse return null;
    site.key.addDerivedHeaders(
        request,
        &storage.derived,
        &scratch.temporary,
        &storage.headers[1],
    ) catch {};
    const address = Address.parse(if (input.len % 2 == 0) "192.0.2.1" else "2001:db8::1").?;
    const limiter = rate_limit.Limiter{
        .buckets = &buckets,
        .site_id = input.len % 64,
        .address = &address,
        .now_ns = 0,
    };
    var evaluation = rule_table.Evaluation{};
    evaluation.evaluate(site.rules, .{
        .request = request,
        .key = key,
        .address = &address,
        .challenge_issuer = .{ .keys = &.{}, .stats = &stats },
        .limiter = &limiter,
        .now_s = 0,
    }, &scratch) catch return null;
    evaluation.evaluateMiss() catch return null;
    if (evaluation.decision.response != null) _ = evaluation.decision.responseContent();
    return evaluation.decision;
}

fn checkLines(lines: []const u8) !void {
    const count = mem.count(u8, lines, "\r\n");
    try check(
        mem.countScalar(u8, lines, '\r') == count and mem.countScalar(u8, lines, '\n') == count,
        error.StrayLineBreak,
    );
    try check(
        !contains(lines, "\r\n\r\n") and (lines.len == 0 or mem.endsWith(u8, lines, "\r\n")),
        error.HeadEndsEarly,
    );
}

/// The input is a request head, followed by the status and the header lines of a response.
fn handleRequest(input: []const u8) !void {
    var request = request_semantics.Request{};
    const decision = evaluate(site_table, input, &request) orelse return;
    try checkLines(decision.response_lines);
    try check(stats.challenge_passes_accepted == 0, error.ForgedPassIsAccepted);
    for (decision.rewritten) |byte| try check(byte > ' ', error.RewriteBreaksRequestLine);

    var lines = mem.tokenizeAny(u8, input[request.head.bytes.len..], "\r\n");
    var out = Writer.fixed(&buffers[2]);
    const status = std.fmt.parseInt(u9, lines.next() orelse return, 10) catch return;
    try out.print("HTTP/1.1 {d:0>3} \r\nContent-Length: 7\r\n", .{status});
    while (lines.next()) |line| {
        if (contains(line, ": ")) try out.print("{s}\r\n", .{line});
    }
    const space = out.buffer[0 .. out.end + response_headers.added_bytes_max];
    const head_length = response_headers.apply(&decision, space, out.end, null);
    const head = out.buffer[0..head_length];
    try checkLines(head);
    try check(contains(head, " \r\nContent-Length: 7\r\n"), error.FramingIsChanged);
    if (decision.rules.len == 0) return;
    try check(!contains(head, "\nX-Secret:"), error.HeaderIsNotRemoved);
    try check(mem.count(u8, head, "\nX-Frame-Options:") == 1, error.HeaderIsNotSetOnce);
    if (mem.cut(u8, head, "\nAccess-Control-Allow-Origin:")) |parts| {
        const origin = mem.sliceTo(parts[1], '\r');
        try check(
            mem.endsWith(u8, origin, ".example.org") and
                mem.indexOfAny(u8, origin, "@?#\\") == null,
            error.OtherOriginIsAllowed,
        );
    }
}

/// The input is a request head, followed by the responses of an origin.
fn handleMiss(input: []const u8) !void {
    var request = request_semantics.Request{};
    const decision = evaluate(site_table, input, &request) orelse return;
    if (decision.rules.len == 0 or decision.response != null) return;
    try origin_fuzz.handleMiss(
        site_table.find(request.authority.slice()),
        &decision,
        &request,
        input[request.head.bytes.len..],
    );
}

/// The input is an encoded site table.
fn decodeTable(input: []const u8) !void {
    const table = Table.create(input) catch return;
    defer table.destroy();
    for (exchanges) |exchange| {
        var request = request_semantics.Request{};
        const decision = evaluate(table, exchange, &request) orelse continue;
        const head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nVary: Accept\r\n";
        @memcpy(buffers[2][0..head.len], head);
        _ = response_headers.apply(&decision, &buffers[2], head.len, null);
    }
}

/// The input is a MaxMind DB file.
fn locateAddresses(input: []const u8) !void {
    for (std.enums.values(geo_database.Kind)) |kind| {
        const database = geo_database.Database.create(kind, input) catch continue;
        defer database.destroy();
        for ([_][]const u8{ "81.0.0.1", "127.0.0.1", "2a02::1" }) |text| {
            mem.doNotOptimizeAway(database.find(kind, &Address.parse(text).?));
            mem.doNotOptimizeAway(database.findNetwork(&Address.parse(text).?));
        }
    }
}
