//! Validation in both directions: evaluates a client's preconditions against a stored response, and
//! updates a stored response from the origin's 304 (RFC 9110 section 13, RFC 9111 sections 3.2 and
//! 4.3).

const std = @import("std");
const cache_control = @import("cache_control.zig");
const date = @import("../date.zig");
const directory_tags = @import("directory_tags.zig");
const entity_tag = @import("entity_tag.zig");
const hop_by_hop = @import("../hop_by_hop.zig");
const http_headers = @import("../headers.zig");
const Decision = @import("types.zig").Decision;
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const Scratch = @import("../scratch.zig").Scratch;

/// The validators of a response, with its Date. Times are Unix seconds.
pub const Validators = struct {
    etag: ?[]const u8,
    modified_s: ?i64,
    date_s: ?i64,

    pub fn of(headers: Headers, now_s: i64) Validators {
        return .{
            .etag = entity_tag.of(headers),
            .modified_s = headers.singleDate("last-modified", now_s),
            .date_s = headers.singleDate("date", now_s),
        };
    }

    /// Last-Modified is a strong validator if it is at least one second before Date (RFC 9110
    /// section 8.8.2.2).
    pub fn isDateStrong(self: Validators) bool {
        return (self.date_s orelse return false) > (self.modified_s orelse return false);
    }

    /// Whether a conditional request can be built from them.
    pub fn allowRevalidation(self: Validators) bool {
        return self.etag != null or self.modified_s != null;
    }
};

// -- Conditional requests from clients. `request` is `Headers`, or any type with its `has`,
// `single` and `values`, so that a hit can use the request parser's index.

/// Whether a GET or HEAD for a stored 2xx gets a 304 (RFC 9110 section 13.2.2, RFC 9111 section
/// 4.3.2). The date of a directory's file must be equal, as in nginx.
pub fn isNotModified(request: anytype, stored: Validators, now_s: i64) bool {
    if (request.has("if-none-match")) {
        return entity_tag.listMatches(request.values("if-none-match"), stored.etag);
    }
    const since_text = request.single("if-modified-since") orelse return false;
    const since_s = date.parseSigned(since_text, now_s) orelse return false;
    if (directory_tags.isFile(stored.etag)) return stored.modified_s == since_s;
    return (stored.modified_s orelse stored.date_s orelse return false) <= since_s;
}

/// Return the Range of a GET, or null if it is absent or repeated, or If-Range does not match (RFC
/// 9110 sections 13.1.5 and 14.2).
pub fn applicableRange(request: anytype, stored: Validators, now_s: i64) ?[]const u8 {
    const range = request.single("range") orelse return null;
    if (!request.has("if-range")) return range;
    const condition = request.single("if-range") orelse return null;
    if (stored.etag != null and entity_tag.areStronglyEqual(condition, stored.etag.?)) return range;
    if (stored.isDateStrong() and date.parseSigned(condition, now_s) == stored.modified_s) {
        return range;
    }
    return null;
}

const representation_metadata = http_headers.staticNames(&.{
    "content-encoding", "content-language", "content-length", "content-md5",
    "content-range",    "content-type",     "content-digest", "repr-digest",
});

/// Return the headers of a 304 for a stored response (RFC 9110 section 15.4.5). Last-Modified is
/// kept, because it can change while the entity tag does not, and downstream caches must update it.
pub fn notModifiedHeaders(scratch: *Scratch, stored: Headers) Scratch.Error!Headers {
    return stored.without(scratch, .{representation_metadata});
}

// -- Revalidation with the origin.

/// Return the preconditions that revalidate a stored response, if it has a validator (RFC 9111
/// section 4.3.1).
///
/// A tag with a content coding suffix is also sent without it. Apache does not recognize its own
/// suffix, and would send the whole body every time.
pub fn preconditions(scratch: *Scratch, stored: Headers, now_s: i64) Scratch.Error!Headers {
    var lines = std.ArrayList(Header).initBuffer(try scratch.alloc(Header, 2));
    if (entity_tag.of(stored)) |tag| {
        const sends_both = stored.has("content-encoding") and entity_tag.hasCodingSuffix(tag);
        const value = if (sends_both)
            try scratch.concat(&.{ tag, ", ", entity_tag.stem(tag), "\"" })
        else
            tag;
        lines.appendAssumeCapacity(.{ .name = "If-None-Match", .value = value });
    }
    if (stored.singleDate("last-modified", now_s) != null) {
        lines.appendAssumeCapacity(.{
            .name = "If-Modified-Since",
            .value = stored.first("last-modified").?,
        });
    }
    return .{ .lines = lines.items };
}

/// Decide whether a 304 may update the stored response whose preconditions were sent (RFC 9111
/// section 4.3.4). A content coding suffix in a tag is ignored, as it is by the server that added
/// it.
pub fn mayUpdate(stored: Validators, response: Validators) Decision {
    if (response.etag) |tag| {
        const received = entity_tag.stem(tag);
        const known = entity_tag.stem(stored.etag orelse return .deny(.etag_mismatch));
        const matches = if (entity_tag.isWeak(tag))
            entity_tag.areWeaklyEqual(known, received)
        else
            entity_tag.areStronglyEqual(known, received);
        return if (matches) .allow(.etag) else .deny(.etag_mismatch);
    }
    if (response.modified_s == null or stored.modified_s == null) return .allow(.sole_candidate);
    if (response.modified_s == stored.modified_s) return .allow(.last_modified);
    return .deny(.last_modified_mismatch);
}

/// Whether a 200 to HEAD describes the stored response, so that it may update it (RFC 9111 section
/// 4.3.5). Every validator that it has must be equal, and so must Content-Length.
pub fn matchesHead(stored: Headers, stored_length: ?u64, response: Headers) bool {
    for ([_][]const u8{ "etag", "last-modified" }) |name| {
        if (!response.has(name)) continue;
        var known = stored.values(name);
        var received = response.values(name);
        while (received.next()) |value| {
            if (!std.mem.eql(u8, value, known.next() orelse return false)) return false;
        }
        if (known.next() != null) return false;
    }
    const length = response.first("content-length") orelse return true;
    return stored_length != null and http_headers.parseSaturating(u64, length) == stored_length;
}

/// These describe the stored bytes, so an update must not change them (RFC 9111 section 3.2).
const kept_on_update = http_headers.staticNames(&.{
    "content-encoding", "content-length", "content-md5", "content-range",
    "etag",             "content-digest", "repr-digest", "vary",
});
/// Age belongs to one exchange, and is recomputed for every response from the cache.
const age = http_headers.staticNames(&.{"age"});

/// Return the stored headers after an update, each header of which replaces all lines of its name
/// (RFC 9111 section 3.2). Lines keep their position, so an update that changes nothing gives the
/// same bytes.
pub fn merge(
    scratch: *Scratch,
    stored: Headers,
    update: Headers,
    targets: []const []const u8,
) Scratch.Error!Headers {
    const directives = try cache_control.ofResponse(scratch, update, targets);
    const unstorable = try directives.unstorableNames(scratch);
    const end_to_end = try hop_by_hop.remove(scratch, update);
    const new = try end_to_end.without(scratch, .{
        hop_by_hop.proxy_authentication,
        unstorable,
        kept_on_update,
        age,
    });
    const old = try stored.without(scratch, .{ unstorable, age });

    var merged =
        std.ArrayList(Header).initBuffer(try scratch.alloc(Header, old.lines.len + new.lines.len));
    const names = try scratch.alloc([]const u8, new.lines.len);
    for (new.lines, names) |line, *name| name.* = line.name;
    const replaced = try http_headers.NameSet.init(scratch, &.{names});
    const unplaced = try new.groupBy(scratch, replaced);
    for (old.lines) |line| {
        if (replaced.find(line.name)) |index| {
            merged.appendSliceAssumeCapacity(unplaced[index].items);
            unplaced[index] = .empty;
        } else {
            merged.appendAssumeCapacity(line);
        }
    }
    for (new.lines) |line| {
        if (unplaced[replaced.find(line.name).?].items.len > 0) merged.appendAssumeCapacity(line);
    }
    return .{ .lines = merged.items };
}
