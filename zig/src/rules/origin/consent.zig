//! Reduces the cookies of a consent banner to the choices that they record.
//!
//! Few origins read these cookies, so they do not count as a session. Some do, however, for example
//! to embed a video. proxy/audience_check.zig therefore serves a page that only a recipe shares
//! once the origin has sent the same page to a visitor who has made the same choices.
//!
//! Most banners add an ID and the time to their cookie, as in `id:8f3a07,ads:true,utc:1700000000`.
//! These are left out, or no two visitors would have the same choices. Any other text counts as a
//! choice, so an unknown format costs hits, and causes no wrong page.

const std = @import("std");
const parameters = @import("../conditions/parameters.zig");
const IgnoredCookies = @import("../ignored_cookies.zig").IgnoredCookies;
const Request = @import("../../http/request_semantics.zig").Request;
const Wyhash = std.hash.Wyhash;

/// Browsers send no longer cookie (RFC 6265 section 6.1).
const value_bytes_max = 4096;
/// How the names of the fields with an ID or a time end, as in `consentId` and `datestamp`.
const serial_suffixes = [_][]const u8{
    "date", "expires", "id", "key", "rand", "stamp", "time", "token", "utc",
};
const serial_bytes_min = 6;

/// Return a hash of a request's choices, or 0 if it has none of the cookies in `names`.
pub fn hashChoices(names: IgnoredCookies, request: *const Request) u64 {
    var sum: u64 = 0;
    var cookies = parameters.cookiesIn(request.values(.cookie));
    while (cookies.next()) |cookie| {
        // A sum does not depend on the order of the cookies.
        if (names.has(cookie.name)) sum +%= hashCookie(cookie.name, cookie.value);
    }
    return sum;
}

pub fn hashCookie(name: []const u8, value: []const u8) u64 {
    var hash = Wyhash.hash(0, name);
    if (value.len > value_bytes_max) return Wyhash.hash(hash, value);
    var buffer: [value_bytes_max]u8 = undefined;
    @memcpy(buffer[0..value.len], value);
    var rest: []const u8 = std.Uri.percentDecodeInPlace(buffer[0..value.len]);
    while (rest.len > 0) {
        const field = rest[0..measureField(rest)];
        if (!isSerial(field)) hash = Wyhash.hash(hash, field);
        rest = rest[field.len..];
    }
    return hash;
}

/// Return the length of the first field in JSON or in a query, with the delimiter that ends it.
fn measureField(text: []const u8) usize {
    var is_quoted = false;
    for (text, 1..) |byte, length| {
        if (byte == '"') is_quoted = !is_quoted;
        if (!is_quoted and std.mem.indexOfScalar(u8, ",&{}[]|", byte) != null) return length;
    }
    return text.len;
}

/// Whether a field is an ID or a time, such as `"uid":"8f3a07"` or `2027-01-09T20:00:00Z`.
fn isSerial(field: []const u8) bool {
    const name_end = std.mem.indexOfAny(u8, field, ":=") orelse return false;
    const name = std.mem.trim(u8, field[0..name_end], "\"");
    const value = field[name_end + 1 ..];
    if (value.len <= serial_bytes_min or std.mem.indexOfAny(u8, value, "0123456789") == null) {
        return false;
    }
    for (serial_suffixes) |suffix| {
        if (std.ascii.endsWithIgnoreCase(name, suffix)) return true;
    }
    return name.len == "2027-01-09T20".len and name[4] == '-' and name[10] == 'T';
}

test "consent: visitors with the same choices have the same hash" {
    for ([_]struct { []const u8, []const u8, bool }{
        .{ "{stamp:%27aB3+x9Q==%27%2Cads:true}", "{stamp:%27Zk7/1pLm==%27%2Cads:true}", true },
        .{ "id=8f3a07&utc=1700000000&C0002:1", "id=77c1d2&utc=1800000000&C0002:1", true },
        .{ "2027-01-09T20:00:00.000Z", "2027-02-10T08:15:00.000Z", true },
        .{ "{\"expires\":\"Sat, 9 Jan\",\"a\":1}", "{\"expires\":\"Sun, 3 May\",\"a\":1}", true },
        .{ "CPxy1AAB.YAAAAAAA", "CPxy1AgB.YAAAAAAA", false },
        .{ "[\"necessary\"]", "[\"necessary\",\"youtubeEmbed\"]", false },
        .{ "[{\"id\":\"youtube\"}]", "[{\"id\":\"vimeo\"}]", false },
        .{ "level=12&paid=true", "level=15&paid=true", false },
        .{ "groups=C0001%3A1%2CC0002%3A0", "groups=C0001%3A1%2CC0002%3A1", false },
        .{ "%7B%22video%22%3Atrue%7D", "%7B%22video%22%3Afalse%7D", false },
        .{ "yes", "no", false },
        .{ "12", "15", false },
        .{ "eyJhZHMiOjF9", "eyJhZHMiOjB9", false },
    }) |case| {
        try std.testing.expectEqual(case[2], hashCookie("c", case[0]) == hashCookie("c", case[1]));
    }
}
