//! Tests that the HTTP/1 request parser gives the same result however its input is split.

const std = @import("std");
const http1 = @import("neurocache").http1;
const testing = std.testing;

const good = [_][]const u8{
    "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    "\r\nPOST /x?y HTTP/1.1\r\nhost: A.example:8080\r\nContent-Length: 5\r\n\r\nhello",
    "GET http://a/b HTTP/1.1\r\nHost: a\r\nIf-None-Match: \"x\"\r\nIf-None-Match: \"y\"\r\n\r\n",
    "OPTIONS * HTTP/1.0\r\n\r\n",
};
const limits = http1.request_parser.Limits{
    .request_line_bytes_max = 64,
    .header_bytes_max = 128,
    .field_count_max = 4,
};

fn parse(
    bytes: []const u8,
    head: *http1.request_parser.Head,
    table: []http1.request_parser.Header,
) http1.request_parser.Result {
    return http1.request_parser.parse(bytes, limits, table, head);
}

/// Feed the input one byte at a time, and return the first final result.
fn parseByByte(
    bytes: []const u8,
    head: *http1.request_parser.Head,
    table: []http1.request_parser.Header,
) http1.request_parser.Result {
    for (1..bytes.len + 1) |length| {
        const result = parse(bytes[0..length], head, table);
        if (result != .incomplete) return result;
    }
    return .incomplete;
}

test "a head parses into its parts" {
    var table: [8]http1.request_parser.Header = undefined;
    var request = http1.request_semantics.Request{};
    try testing.expect(parse(good[1], &request.head, &table) == .complete);
    try testing.expectEqual(0, http1.request_semantics.interpret(&request));
    try testing.expectEqualStrings("POST", request.head.method);
    try testing.expectEqualStrings("/x?y", request.target);
    try testing.expectEqualStrings("a.example:8080", request.authority.slice());
    try testing.expectEqual(5, request.content_length);
    try testing.expect(request.keep_alive);
    var key: [100]u8 = undefined;
    const site = @import("neurocache").engine.Site{};
    const length = site.writeKey(&request, &key).?.len;
    try testing.expectEqualStrings("http://a.example:8080/x?y", key[0..length]);
    try testing.expectEqual(null, site.writeKey(&request, key[0 .. length - 1]));
}

test "repeated headers are iterated in order" {
    var table: [8]http1.request_parser.Header = undefined;
    var request = http1.request_semantics.Request{};
    try testing.expect(parse(good[2], &request.head, &table) == .complete);
    try testing.expectEqual(0, http1.request_semantics.interpret(&request));
    var values = request.values(.if_none_match);
    try testing.expectEqualStrings("\"x\"", values.next().?);
    try testing.expectEqualStrings("\"y\"", values.next().?);
    try testing.expectEqual(null, values.next());
}

test "mutated heads parse the same at once and byte by byte, with slices in bounds" {
    var generator = std.Random.DefaultPrng.init(20260722);
    const random = generator.random();
    const alphabet = "\r\n\t :;,/#%*[]@\x00\x7f\xff09azAZ-_+";
    var buffer: [512]u8 = undefined;
    var table: [8]http1.request_parser.Header = undefined;
    var other_table: [8]http1.request_parser.Header = undefined;
    var accepted: usize = 0;
    for (0..20_000) |_| {
        const seed = good[random.uintLessThan(usize, good.len)];
        @memcpy(buffer[0..seed.len], seed);
        var length = seed.len;
        for (0..random.uintLessThan(usize, 4)) |_| {
            const at = random.uintLessThan(usize, length);
            const byte = alphabet[random.uintLessThan(usize, alphabet.len)];
            if (random.boolean()) {
                buffer[at] = byte;
            } else {
                std.mem.copyBackwards(u8, buffer[at + 1 .. length + 1], buffer[at..length]);
                buffer[at] = byte;
                length += 1;
            }
        }
        if (random.uintLessThan(u8, 8) == 0) {
            // Insert a long run, to exercise the size limits too.
            const at = random.uintLessThan(usize, length);
            const count = random.uintLessThan(usize, 200);
            std.mem.copyBackwards(u8, buffer[at + count .. length + count], buffer[at..length]);
            @memset(buffer[at..][0..count], 'a');
            length += count;
        }
        var at_once = http1.request_semantics.Request{};
        var pieces = http1.request_semantics.Request{};
        const bytes = buffer[0..length];
        const result = parse(bytes, &at_once.head, &table);
        try testing.expectEqualDeep(result, parseByByte(bytes, &pieces.head, &other_table));
        if (result != .complete) continue;
        accepted += 1;
        try testing.expectEqualStrings(at_once.head.bytes, pieces.head.bytes);
        for (at_once.head.headers, pieces.head.headers) |a, b| {
            try testing.expectEqual(a, b);
            try testing.expect(a.value_offset + a.value_length <= at_once.head.bytes.len);
            const value = a.value(at_once.head.bytes);
            try testing.expectEqual(null, std.mem.indexOfAny(u8, value, "\r\n\x00"));
            try testing.expect(a.name_length > 0);
        }
        const status = http1.request_semantics.interpret(&at_once);
        try testing.expectEqual(status, http1.request_semantics.interpret(&pieces));
        if (status == 0) try testing.expectEqualStrings(at_once.target, pieces.target);
    }
    try testing.expect(accepted > 1000);
}
