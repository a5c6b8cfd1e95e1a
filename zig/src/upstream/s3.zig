//! The S3 protocol for reading objects: object keys, signed requests and error codes. It does no
//! I/O.
//!
//! A path is decoded once and encoded once, and is sent exactly as it was signed.
//! Source: Amazon S3 API Reference, "Authenticating Requests (AWS Signature Version 4)".

const std = @import("std");
const http_headers = @import("../http/headers.zig");
const rules_path = @import("../rules/path.zig");
const Hmac = std.crypto.auth.hmac.sha2.HmacSha256;
const Scratch = @import("../http/scratch.zig").Scratch;
const Sha256 = std.crypto.hash.sha2.Sha256;

const key_bytes_max = 1024;
/// Servers that store objects as files reject longer segments.
const segment_bytes_max = 255;
pub const error_code_bytes_max = 48;
const algorithm = "AWS4-HMAC-SHA256";
const empty_body_hash = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// The settings of `[site.bucket]` with the credentials. Unset members are empty.
pub const Bucket = struct {
    host: []const u8,
    /// Empty if `host` selects the bucket.
    name: []const u8,
    prefix: []const u8,
    region: []const u8,
    index: []const u8,
    fallback: []const u8,
    key_id: []const u8,
    secret: []const u8,
    token: []const u8,
};

/// Return the object key for a request target, or null if the bucket must not get such a request.
/// An empty key would list the bucket, and some servers resolve `..` after verifying the signature.
pub fn findKey(
    scratch: *Scratch,
    prefix: []const u8,
    index: []const u8,
    target: []const u8,
) Scratch.Error!?[]const u8 {
    const encoded = std.mem.sliceTo(target, '?');
    if (!std.mem.startsWith(u8, encoded, "/") or encoded.len > 1 + 3 * key_bytes_max) return null;
    const path = rules_path.decode(encoded, try scratch.alloc(u8, encoded.len));
    const key = try scratch.concat(&.{
        prefix,
        path[1..],
        if (std.mem.endsWith(u8, path, "/")) index else "",
    });
    if (key.len > key_bytes_max or !std.unicode.utf8ValidateSlice(key)) return null;
    for (key) |byte| {
        if (std.ascii.isControl(byte) or byte == '\\') return null;
    }
    var segments = std.mem.splitScalar(u8, key, '/');
    while (segments.next()) |segment| {
        if (segment.len > segment_bytes_max or
            http_headers.indexOf(&.{ "", ".", ".." }, std.mem.trim(u8, segment, " ")) != null)
        {
            return null;
        }
    }
    return key;
}

/// Return the head of a signed request for an object. `unsigned` has further header lines.
pub fn signRequest(
    scratch: *Scratch,
    bucket: Bucket,
    method: []const u8,
    key: []const u8,
    unsigned: []const u8,
    now_s: u64,
) Scratch.Error![]const u8 {
    const separator = if (bucket.name.len > 0) "/" else "";
    const full_key = try scratch.concat(&.{ separator, bucket.name, "/", key });
    const path = try encodePath(scratch, full_key);
    const time = try formatTime(scratch, now_s);
    const sorted = [_]http_headers.Header{
        .{ .name = "host", .value = bucket.host },
        .{ .name = "x-amz-content-sha256", .value = empty_body_hash },
        .{ .name = "x-amz-date", .value = time },
        .{ .name = "x-amz-security-token", .value = bucket.token },
    };
    const signed = http_headers.Headers{
        .lines = sorted[0 .. sorted.len - @intFromBool(bucket.token.len == 0)],
    };

    var canonical = Sha256.init(.{});
    for ([_][]const u8{ method, "\n", path, "\n\n" }) |part| canonical.update(part);
    var names: []const u8 = "";
    for (signed.lines) |line| {
        for ([_][]const u8{ line.name, ":", line.value, "\n" }) |part| canonical.update(part);
        names = try scratch.concat(&.{ names, if (names.len > 0) ";" else "", line.name });
    }
    for ([_][]const u8{ "\n", names, "\n", empty_body_hash }) |part| canonical.update(part);

    const scope_parts = [_][]const u8{
        time[0.."YYYYMMDD".len],
        bucket.region,
        "s3",
        "aws4_request",
    };
    const scope = try scratch.join("/", &scope_parts);
    var signing_key: []const u8 = try scratch.concat(&.{ "AWS4", bucket.secret });
    for (scope_parts) |part| signing_key = try hmac(scratch, signing_key, part);
    const string_to_sign = try scratch.print(algorithm ++ "\n{s}\n{s}\n{x}", .{
        time,
        scope,
        &canonical.finalResult(),
    });
    const signature = try hmac(scratch, signing_key, string_to_sign);
    const authorization = try scratch.print(
        algorithm ++ " Credential={s}/{s}, SignedHeaders={s}, Signature={x}",
        .{ bucket.key_id, scope, names, signature },
    );
    return scratch.concat(&.{
        method,
        " ",
        path,
        " HTTP/1.1\r\n",
        try signed.serialize(scratch),
        "authorization: ",
        authorization,
        "\r\n",
        unsigned,
        "\r\n",
    });
}

/// Return the code of an XML error response, such as `NoSuchKey`, or an empty string. Only the code
/// is safe to log: the rest may repeat the key ID and the session token.
pub fn findErrorCode(body: []const u8) []const u8 {
    const start = (std.mem.indexOf(u8, body, "<Code>") orelse return "") + "<Code>".len;
    const code = std.mem.sliceTo(body[start..], '<');
    for (code) |byte| {
        if (!std.ascii.isAlphanumeric(byte)) return "";
    }
    return if (code.len > error_code_bytes_max) "" else code;
}

fn hmac(scratch: *Scratch, key: []const u8, message: []const u8) Scratch.Error![]const u8 {
    const code = try scratch.alloc(u8, Hmac.mac_length);
    Hmac.create(code[0..Hmac.mac_length], message, key);
    return code;
}

/// Percent-encode everything except slashes and the unreserved characters of RFC 3986.
fn encodePath(scratch: *Scratch, path: []const u8) Scratch.Error![]const u8 {
    var out = std.ArrayList(u8).initBuffer(try scratch.alloc(u8, 3 * path.len));
    for (path) |byte| switch (byte) {
        'A'...'Z', 'a'...'z', '0'...'9', '-', '.', '_', '~', '/' => out.appendAssumeCapacity(byte),
        else => out.appendSliceAssumeCapacity("%" ++ std.fmt.bytesToHex([_]u8{byte}, .upper)),
    };
    return out.items;
}

/// Format Unix seconds like `20130524T000000Z`.
fn formatTime(scratch: *Scratch, unix_s: u64) Scratch.Error![]const u8 {
    const epoch = std.time.epoch.EpochSeconds{ .secs = unix_s };
    const year = epoch.getEpochDay().calculateYearDay();
    const month = year.calculateMonthDay();
    const day = epoch.getDaySeconds();
    return scratch.print("{d:0>4}{d:0>2}{d:0>2}T{d:0>2}{d:0>2}{d:0>2}Z", .{
        year.year,
        month.month.numeric(),
        month.day_index + 1,
        day.getHoursIntoDay(),
        day.getMinutesIntoHour(),
        day.getSecondsIntoMinute(),
    });
}
