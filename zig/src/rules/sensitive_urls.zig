//! Heuristic detection of secrets and personal identifiers in URLs; see
//! neuro/engine/cache/sensitive_urls.py.

const std = @import("std");
const http_headers = @import("../http/headers.zig");
const path = @import("path.zig");
const Scratch = @import("../http/scratch.zig").Scratch;
const ascii = std.ascii;

/// Longer URLs usually carry per-user state.
const url_bytes_max = 512;
/// Shortest token: 100 random bits in base 32. Anything shorter can be guessed.
const token_bytes_min = 20;
/// Shortest run of mixed letters and digits that looks random. The last part of a UUID has 12.
const run_bytes_min = 10;
/// The names of static assets often contain a content hash, which is not a secret.
const asset_extensions = [_][]const u8{ ".css", ".js", ".mjs", ".wasm", ".woff", ".woff2", ".ttf" };
/// Words in the name of a query parameter that indicate a secret or personal value.
const secret_words = http_headers.staticNames(&.{
    "access", "account",  "accountid",  "auth",       "authorization",
    "bearer", "clientid", "code",       "credential", "credentials",
    "csrf",   "customer", "customerid", "deviceid",   "email",
    "guid",   "hash",     "hmac",       "jwt",        "key",
    "mail",   "member",   "memberid",   "nonce",      "oauth",
    "otp",    "pass",     "passwd",     "password",   "phone",
    "pin",    "pwd",      "secret",     "session",    "sessionid",
    "sid",    "sig",      "sign",       "signature",  "ticket",
    "token",  "uid",      "user",       "userid",     "username",
    "uuid",   "visitor",  "visitorid",  "xsrf",
});

pub const Finding = enum { long, token, parameter };

/// Return why an absolute URL is sensitive, or null if it is not.
pub fn find(scratch: *Scratch, url: []const u8) Scratch.Error!?Finding {
    if (url.len > url_bytes_max) return .long;
    const location, const query = http_headers.partition(url, '?');
    var segments = std.mem.splitScalar(u8, try decode(scratch, location), '/');
    for (0..3) |_| _ = segments.next(); // The scheme and the authority.
    while (segments.next()) |segment| {
        if (isSecret(segment)) return .token;
    }
    var parameters = std.mem.splitScalar(u8, query orelse "", '&');
    while (parameters.next()) |parameter| {
        if (try findInParameter(scratch, parameter)) |finding| return finding;
    }
    return null;
}

/// Like `find`, for one `name=value` pair of a query.
pub fn findInParameter(scratch: *Scratch, parameter: []const u8) Scratch.Error!?Finding {
    const name, const value = http_headers.partition(parameter, '=');
    if (isSecretName(try scratch.lower(try decode(scratch, name)))) return .parameter;
    return if (isSecret(try decode(scratch, value orelse ""))) .token else null;
}

fn decode(scratch: *Scratch, text: []const u8) Scratch.Error![]const u8 {
    return path.decode(text, try scratch.alloc(u8, text.len));
}

/// Whether the lowercase name of a parameter indicates a secret or personal value.
pub fn isSecretName(name: []const u8) bool {
    var words = std.mem.tokenizeAny(u8, name, "-_.[]");
    while (words.next()) |word| {
        if (secret_words.has(word)) return true;
    }
    for ([_][]const u8{ "apikey", "policy", "sessid" }) |part| {
        if (std.mem.indexOf(u8, name, part) != null) return true;
    }
    return std.mem.endsWith(u8, name, "clid") or std.mem.endsWith(u8, name, "token");
}

/// Whether `text` has a path parameter such as `;jsessionid=`, an email address, a JWT or a random
/// token.
fn isSecret(text: []const u8) bool {
    for (text, 0..) |byte, at| switch (byte) {
        ';' => return true,
        '@' => {
            if (at > 0 and
                text[at - 1] != '/' and
                text[at - 1] != '@' and
                startsWithDomain(text[at + 1 ..]))
            {
                return true;
            }
        },
        else => if (startsWithJwt(text[at..])) return true,
    };
    for (asset_extensions) |extension| {
        if (std.mem.endsWith(u8, text, extension)) return false;
    }
    return text.len >= token_bytes_min and hasRandomRun(text);
}

fn startsWithDomain(text: []const u8) bool {
    var labels = std.mem.splitScalar(
        u8,
        text[0 .. std.mem.indexOfAny(u8, text, "/@") orelse text.len],
        '.',
    );
    _ = labels.first();
    while (labels.next()) |label| {
        if (label.len >= 2 and ascii.isAlphabetic(label[0]) and ascii.isAlphabetic(label[1])) {
            return true;
        }
    }
    return false;
}

fn startsWithJwt(text: []const u8) bool {
    const checked_bytes = 11;
    if (text.len < checked_bytes or !std.mem.startsWith(u8, text, "eyJ")) return false;
    for (text[0..checked_bytes]) |byte| {
        if (!ascii.isAlphanumeric(byte) and byte != '_' and byte != '-') return false;
    }
    return true;
}

fn hasRandomRun(text: []const u8) bool {
    var run: struct { bytes: usize = 0, letters: usize = 0, digits: usize = 0 } = .{};
    for (text) |byte| {
        run.bytes += 1;
        if (ascii.isAlphabetic(byte)) {
            run.letters += 1;
        } else if (ascii.isDigit(byte)) {
            run.digits += 1;
        } else if (byte != '+' and byte != '=') {
            run = .{};
        }
        if (run.bytes >= run_bytes_min and run.bytes != run.letters and run.bytes != run.digits) {
            return true;
        }
    }
    return false;
}
