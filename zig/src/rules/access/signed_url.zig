//! Verification of signed URLs. neuro/edge/sites/signed_urls.py creates them and describes the
//! format.

const std = @import("std");
const char_scan = @import("../../http/char_scan.zig");
const Hmac = std.crypto.auth.hmac.sha2.HmacSha256;
const NameValue = @import("../conditions/parameters.zig").NameValue;
const Path = @import("../path.zig").Path;

const Parameter = enum { nc_expires, nc_key, nc_prefix, nc_signature };
const version = "neurocache-url-v1";
const expires_digits_max = 12;
const base64 = std.base64.url_safe_no_pad.Encoder;

pub const Key = struct { id: []const u8, secret: []const u8 };
pub const Failure = enum { missing, malformed, wrong, expired };

pub const Url = struct { authority: []const u8, path: *const Path, query: []const u8 };

/// Return why `url` is not validly signed by one of `keys`, or null if it is. `scratch` must hold
/// the query, and `prefix_path` is overwritten.
pub fn verify(keys: []const Key, url: Url, now_s: u64, scratch: []u8, prefix_path: *Path) ?Failure {
    var found = std.EnumArray(Parameter, ?[]const u8).initFill(null);
    var parts = std.mem.splitScalar(u8, url.query, '&');
    while (parts.next()) |part| {
        const parameter = NameValue.split(part);
        const slot = found.getPtr(std.meta.stringToEnum(Parameter, parameter.name) orelse continue);
        if (slot.* != null) return .malformed;
        slot.* = parameter.value;
    }
    const given = found.get(.nc_signature) orelse return .missing;
    const expires = found.get(.nc_expires) orelse "";
    const expires_s = char_scan.parseDecimal(expires) orelse return .malformed;
    if (expires.len > expires_digits_max) return .malformed;
    const key = for (keys) |key| {
        if (std.mem.eql(u8, key.id, found.get(.nc_key) orelse "")) break key;
    } else return .malformed;
    const prefix = found.get(.nc_prefix);
    if (prefix) |text| {
        if (!std.mem.startsWith(u8, text, "/") or !std.mem.endsWith(u8, text, "/")) {
            return .malformed;
        }
    }

    var hmac = Hmac.init(key.secret);
    const query = if (prefix == null) withoutSignature(url.query, scratch) else "";
    for ([_][]const u8{
        version,
        url.authority,
        prefix orelse url.path.raw,
        query,
        expires,
    }) |line| {
        hmac.update(line);
        hmac.update("\n");
    }
    hmac.update(key.id);
    var digest: [Hmac.mac_length]u8 = undefined;
    hmac.final(&digest);
    var expected: [base64.calcSize(digest.len)]u8 = undefined;
    _ = base64.encode(&expected, &digest);
    if (given.len != expected.len or
        !std.crypto.timing_safe.eql(@TypeOf(expected), expected, given[0..expected.len].*))
    {
        return .wrong;
    }

    if (prefix) |text| {
        // The path must stay below the prefix, however an origin decodes it.
        prefix_path.normalize(text);
        if (!std.mem.startsWith(u8, url.path.raw, text) or
            !std.mem.startsWith(u8, url.path.plainest, prefix_path.plainest))
        {
            return .wrong;
        }
    }
    return if (expires_s < now_s) .expired else null;
}

/// Whether a query parameter is part of a signature.
pub fn isParameter(name: []const u8) bool {
    return std.meta.stringToEnum(Parameter, name) != null;
}

/// Write `query` without the signature parameters to `out`. The result is empty if only separators
/// would remain.
pub fn withoutSignature(query: []const u8, out: []u8) []const u8 {
    var length: usize = 0;
    var is_first = true;
    var parts = std.mem.splitScalar(u8, query, '&');
    while (parts.next()) |part| {
        if (isParameter(NameValue.split(part).name)) continue;
        if (!is_first) {
            out[length] = '&';
            length += 1;
        }
        is_first = false;
        @memcpy(out[length..][0..part.len], part);
        length += part.len;
    }
    return if (std.mem.allEqual(u8, out[0..length], '&')) "" else out[0..length];
}
