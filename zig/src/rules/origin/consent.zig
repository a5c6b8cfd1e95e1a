//! Reduces the cookies of a consent banner to the choices that they record.
//!
//! Few origins read these cookies, so they do not count as a session. Some do, however, for example
//! to embed a video. proxy/audience_check.zig therefore serves a page that only a recipe shares
//! once the origin has sent the same page to a visitor who has made the same choices.
//!
//! Most banners add an ID and the time to their cookie, as in `id:8f3a07,ads:true,utc:1700000000`.
//! These are left out, or no two visitors would have the same choices.

const std = @import("std");
const parameters = @import("../conditions/parameters.zig");
const IgnoredCookies = @import("../ignored_cookies.zig").IgnoredCookies;
const Request = @import("../../http/request_semantics.zig").Request;
const Wyhash = std.hash.Wyhash;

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

fn hashCookie(name: []const u8, value: []const u8) u64 {
    var hash = Wyhash.hash(0, name);
    var words = Words{ .rest = value };
    var count: usize = 0;
    while (words.next()) |word| : (count += 1) {
        if (isChoice(word)) hash = Wyhash.hash(hash, word);
    }
    // A single word, such as a bit mask or Base64, cannot be taken apart.
    return if (count == 1) Wyhash.hash(hash, value) else hash;
}

/// Whether a word is like `marketing`, `True`, `NO` or `1`, and unlike an ID or a time.
fn isChoice(word: []const u8) bool {
    if (word.len == 1) return true;
    const isOfCase = if (std.ascii.isUpper(word[1])) &std.ascii.isUpper else &std.ascii.isLower;
    for (word[1..]) |byte| {
        if (!isOfCase(byte)) return false;
    }
    return std.ascii.isAlphabetic(word[0]);
}

/// Iterates over runs of letters and digits. A percent-encoded byte separates two words.
const Words = struct {
    rest: []const u8,

    fn next(self: *Words) ?[]const u8 {
        while (self.rest.len > 0 and !std.ascii.isAlphanumeric(self.rest[0])) {
            self.rest = self.rest[if (self.rest[0] == '%') @min(3, self.rest.len) else 1..];
        }
        var length: usize = 0;
        while (length < self.rest.len and std.ascii.isAlphanumeric(self.rest[length])) length += 1;
        defer self.rest = self.rest[length..];
        return if (length > 0) self.rest[0..length] else null;
    }
};

test "consent: visitors with the same choices have the same hash" {
    for ([_]struct { []const u8, []const u8, bool }{
        .{ "{stamp:%27aB3+x9Q==%27%2Cads:true}", "{stamp:%27Zk7/1pLm==%27%2Cads:true}", true },
        .{ "id=8f3a07&utc=1700000000&C0002:1", "id=77c1d2&utc=1800000000&C0002:1", true },
        .{ "groups=C0001%3A1%2CC0002%3A0", "groups=C0001%3A1%2CC0002%3A1", false },
        .{ "%7B%22video%22%3Atrue%7D", "%7B%22video%22%3Afalse%7D", false },
        .{ "yes", "no", false },
        .{ "12", "15", false },
        .{ "eyJhZHMiOjF9", "eyJhZHMiOjB9", false },
    }) |case| {
        try std.testing.expectEqual(case[2], hashCookie("c", case[0]) == hashCookie("c", case[1]));
    }
}
