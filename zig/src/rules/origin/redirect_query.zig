//! Returns the query parameters that the cache key has removed from a request to its redirect.
//!
//! The origin sees only the key's query, so a redirect that passes the query on lacks the rest. The
//! rest is added for each client as the response is sent, and never reaches the stored response.
//!
//! Whether the origin would have passed it on is inferred from Location. The redirect must have
//! every parameter that the origin did receive. Another host gets the rest only if it also gets the
//! request's exact path and nonempty query.

const std = @import("std");
const parameters = @import("../conditions/parameters.zig");
const sensitive_urls = @import("../sensitive_urls.zig");
const signed_url = @import("../access/signed_url.zig");
const uri_reference = @import("../../http/uri_reference.zig");
const Reference = uri_reference.Reference;
const Writer = std.Io.Writer;

/// Nothing is restored from a longer query. nginx accepts request lines of this size.
const query_bytes_max = 8192;
/// Nor from one with more parameters, because each is compared with all those of Location.
const parameter_count_max = 128;
/// The most that a query grows: a separator and the client's query.
pub const added_bytes_max = 1 + query_bytes_max;

/// A request whose query differs from that of its cache key. Both are empty for any other request.
pub const RemovedQuery = struct {
    key: []const u8 = "",
    sent_query: []const u8 = "",

    pub fn init(key: []const u8, target: []const u8) RemovedQuery {
        const mark = std.mem.indexOfScalar(u8, target, '?') orelse return .{};
        const sent = std.mem.sliceTo(target[mark + 1 ..], '#');
        if (sent.len == 0 or sent.len > query_bytes_max) return .{};
        if (std.mem.eql(u8, sent, Reference.parse(key).query)) return .{};
        if (std.mem.countScalar(u8, sent, '&') >= parameter_count_max) return .{};
        return .{ .key = key, .sent_query = sent };
    }
};

/// Replaces the bytes of a URL from `start` to `end` by `text`.
pub const Edit = struct { start: usize, end: usize, text: []const u8 };

/// Return how the Location of a response changes, or null if it does not. The text is in `buffer`.
pub fn restore(
    request: RemovedQuery,
    status: u16,
    location: []const u8,
    buffer: *[added_bytes_max]u8,
) ?Edit {
    if (std.mem.indexOfScalar(u16, &.{ 301, 302, 303, 307, 308 }, status) == null) return null;
    const url = std.mem.sliceTo(location, '#');
    const from, const to = .{ Reference.parse(request.key), Reference.parse(url) };
    const has_same_query = std.mem.eql(u8, from.query, to.query);
    const is_moved = has_same_query and to.query.len > 0 and std.mem.eql(u8, from.path, to.path);
    if (url.len == 0 or !(is_moved or staysOnHost(url, from.authority orelse ""))) return null;
    var received = parameters.Query.init(from.query);
    while (received.next()) |parameter| {
        if (!hasName(to.query, parameter.name)) return null;
    }
    if (hasOwnSecret(to.query, from.query)) return null;

    // A query that was copied is replaced, which also restores the client's order.
    const kept = if (has_same_query) "" else std.mem.trimEnd(u8, to.query, "&");
    const start = std.mem.sliceTo(url, '?').len + if (kept.len == 0) 0 else "?".len + kept.len;
    var out = Writer.fixed(buffer);
    var sent = parameters.Query.init(request.sent_query);
    while (sent.next()) |parameter| {
        // A signature is a credential for this node and for the requested URL.
        if (signed_url.isParameter(parameter.name) or hasName(kept, parameter.name)) continue;
        const separator: u8 = if (out.end == 0 and kept.len == 0) '?' else '&';
        out.print("{c}{s}", .{ separator, parameter.text }) catch unreachable;
    }
    return if (out.end == 0) null else .{ .start = start, .end = url.len, .text = out.buffered() };
}

/// Whether the origin has added a parameter such as a signature, which may cover the whole query.
fn hasOwnSecret(query: []const u8, received: []const u8) bool {
    var all = parameters.Query.init(query);
    while (all.next()) |parameter| {
        var buffer: parameters.NameBuffer = undefined;
        if (parameter.name.len > buffer.len) return true;
        const name = std.ascii.lowerString(&buffer, parameter.name);
        if (sensitive_urls.isSecretName(name) and !hasName(received, parameter.name)) return true;
    }
    return false;
}

/// Whether a browser resolves `url` to the host of `authority`, with or without `www.`.
fn staysOnHost(url: []const u8, authority: []const u8) bool {
    // Browsers read a backslash as a slash and skip tabs, which can turn a path into a host.
    if (std.mem.indexOfAny(u8, std.mem.sliceTo(url, '?'), "\\\t") != null) return false;
    const to = Reference.parse(url);
    const scheme = to.scheme orelse "http";
    if (!std.ascii.eqlIgnoreCase(scheme, "http") and !std.ascii.eqlIgnoreCase(scheme, "https")) {
        return false;
    }
    const host = bareHost(to.authority orelse return to.scheme == null);
    return host.len > 0 and std.ascii.eqlIgnoreCase(host, bareHost(authority));
}

fn bareHost(authority: []const u8) []const u8 {
    const host, _ = uri_reference.splitAuthority("http", authority) orelse return "";
    return if (std.ascii.startsWithIgnoreCase(host, "www.")) host["www.".len..] else host;
}

/// Names are compared after decoding, because an origin may encode them differently.
fn hasName(query: []const u8, name: []const u8) bool {
    var buffers: [2]parameters.NameBuffer = undefined;
    const wanted = parameters.decodeForm(name, &buffers[0]);
    var all = parameters.Query.init(query);
    while (all.next()) |parameter| {
        if (std.mem.eql(u8, wanted, parameters.decodeForm(parameter.name, &buffers[1]))) {
            return true;
        }
    }
    return false;
}
