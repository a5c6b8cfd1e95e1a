//! Decides whether a client can do without the cookies that a response sets, so that the response
//! may be stored without them.
//!
//! An ignored cookie does not affect any response, and a client without a keyed cookie gets the
//! default variant. Neither starts a session. A cookie is still required if the purpose of the
//! exchange may be to set it. docs/guides/caching/cookies.md lists those cases.

const std = @import("std");
const char_scan = @import("../../http/char_scan.zig");
const classification = @import("../../http/classification.zig");
const http_headers = @import("../../http/headers.zig");
const implicit_vary = @import("../implicit_vary.zig");
const name_words = @import("../../http/proxying/name_words.zig");
const parameters = @import("../conditions/parameters.zig");
const types = @import("../../http/caching/types.zig");
const wildcard = @import("../wildcard.zig");
const Cookie = parameters.NameValue;
const Headers = http_headers.Headers;
const Site = @import("../site_table.zig").Site;

/// A value that selects one of a few variants is short. A longer one may identify the client: 64
/// random bits take 16 hexadecimal digits.
const keyed_value_bytes_max = 15;
/// A number with more digits may be that of a user or a cart.
const keyed_value_digits_max = 1;
/// ISO 639-1.
const language_code_bytes = 2;

/// Whether all cookies that the response to an anonymous request sets are optional.
pub fn areAll(site: *const Site, request: types.Request, status: u16, response: Headers) bool {
    if (response.has("set-cookie2")) return false;
    // The target of a redirect may send a client without the cookie back.
    const is_redirect = classification.isNonError(status) and
        !classification.isSuccessful(status) and status != 304;
    if (is_redirect or isForScript(status, response)) return false;
    var lines = response.values("set-cookie");
    while (lines.next()) |line| {
        if (isDeletion(line) or !isOptional(site, request, parse(line))) return false;
    }
    return true;
}

/// Whether a response sets a keyed cookie to a language that is not a segment of the path. The
/// origin has then probably obeyed Accept-Language, even if it does not list that in Vary.
pub fn revealNegotiatedLanguage(site: *const Site, path: []const u8, response: Headers) bool {
    var lines = response.values("set-cookie");
    while (lines.next()) |line| {
        const cookie = parse(line);
        if (!isKeyed(site, cookie) or !isLanguageTag(cookie.value)) continue;
        if (!hasSegment(path, cookie.value)) return true;
    }
    return false;
}

/// RFC 6265 section 5.2.
fn parse(set_cookie: []const u8) Cookie {
    return .split(char_scan.trim(std.mem.sliceTo(set_cookie, ';')));
}

/// Whether a response may confirm a script's request, such as one that saves a preference.
fn isForScript(status: u16, response: Headers) bool {
    const media_type = response.first("content-type") orelse "";
    return status == 204 or std.ascii.startsWithIgnoreCase(media_type, "application/json");
}

/// Frameworks delete a cookie with an empty value, `Max-Age=0`, or both.
fn isDeletion(set_cookie: []const u8) bool {
    var attributes = std.mem.splitScalar(u8, set_cookie, ';');
    while (attributes.next()) |attribute| {
        if (std.ascii.eqlIgnoreCase(char_scan.trim(attribute), "max-age=0")) return true;
    }
    return parse(set_cookie).value.len == 0;
}

fn isOptional(site: *const Site, request: types.Request, cookie: Cookie) bool {
    if (cookie.name.len == 0 or isChosenByQuery(request.uri, cookie)) return false;
    if (name_words.mayBeCredential(cookie.name)) return false;
    if (isKeyed(site, cookie)) {
        return !mayIdentifyClient(cookie.value) and !isChanged(request.headers, cookie);
    }
    if (wildcard.matchesAny(site.origin.required_cookies, .exact, cookie.name)) return false;
    return site.cookies.areAllIn(cookie.name);
}

fn isKeyed(site: *const Site, cookie: Cookie) bool {
    for (site.key.cookies) |keyed| {
        if (keyed.name.matches(.exact, cookie.name)) return true;
    }
    return false;
}

fn mayIdentifyClient(value: []const u8) bool {
    var digit_count: usize = 0;
    for (value) |byte| digit_count += @intFromBool(std.ascii.isDigit(byte));
    return value.len > keyed_value_bytes_max or digit_count > keyed_value_digits_max;
}

/// Whether the URL is like `/?lang=de`, which a visitor opens in order to get the cookie.
fn isChosenByQuery(key: []const u8, cookie: Cookie) bool {
    const url = std.mem.cutSuffix(u8, key, implicit_vary.key_suffix) orelse key;
    _, const query = http_headers.partition(url, '?');
    var items = parameters.Query.init(query orelse return false);
    while (items.next()) |item| {
        if (std.ascii.eqlIgnoreCase(item.value, cookie.value)) return true;
    }
    return false;
}

/// Whether the client has the cookie with another value.
fn isChanged(request: Headers, cookie: Cookie) bool {
    var sent = parameters.cookiesIn(request.values("cookie"));
    while (sent.next()) |each| {
        if (!std.mem.eql(u8, each.name, cookie.name)) continue;
        if (!std.mem.eql(u8, each.value, cookie.value)) return true;
    }
    return false;
}

/// Whether a value is like `de`, `pt-br` or `en_US`.
fn isLanguageTag(value: []const u8) bool {
    const code = value[0 .. std.mem.indexOfAny(u8, value, "-_") orelse value.len];
    for (code) |letter| {
        if (!std.ascii.isAlphabetic(letter)) return false;
    }
    return code.len == language_code_bytes;
}

fn hasSegment(path: []const u8, wanted: []const u8) bool {
    var segments = std.mem.tokenizeScalar(u8, path, '/');
    while (segments.next()) |segment| {
        if (std.ascii.eqlIgnoreCase(segment, wanted)) return true;
    }
    return false;
}
