//! Recognizes the requests that may have edited a site, and describes them for Python.
//!
//! drivers/invalidating.zig holds back the response until Python has replied, so that the pages are
//! invalidated when the editor sees the result. There are two topics:
//!
//! - `write`, on a site with background checks (neuro/engine/write_requests.py).
//! - `announced-paths`, for an X-Cache-Invalidate that `write` does not cover
//!   (neuro/features/purge/edit_invalidation.py).

const std = @import("std");
const classification = @import("../../http/classification.zig");
const control_plane = @import("../messages/control_plane.zig");
const http_headers = @import("../../http/headers.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const wildcard = @import("../../rules/wildcard.zig");
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Wyhash = std.hash.Wyhash;

/// Longer than the two rounds that neuro/features/purge/edit_invalidation.py may need without a
/// quorum.
pub const reply_timeout_ms = 8000;

/// Whether a response has these depends on the size of its body.
const framing_headers =
    http_headers.staticNames(&.{ "content-encoding", "content-length", "vary" });

pub const Message = struct { topic: []const u8, payload: []const u8 };

/// Return the query about a response that has bypassed the cache, or null if there is none.
pub fn describe(
    input: *const Input,
    scratch: *Scratch,
    status: u16,
    response: Headers,
) Scratch.Error!?Message {
    // The node that relays a request reports it.
    if (!classification.isNonError(status) or input.isForPeer()) return null;
    const settings = input.snapshot.settings;
    const is_safe = classification.isSafe(input.request.method);
    const paths =
        if (is_safe) "" else try response.combined(scratch, "x-cache-invalidate") orelse "";
    const is_announced = paths.len > 0;
    if (is_announced and !(settings.has_checks and namesWholeSite(paths))) {
        if (!admit(input, .announced_paths, 0)) return null;
        return .{ .topic = "announced-paths", .payload = paths };
    }
    if (!settings.has_checks) return null;

    const path, const query = http_headers.partition(input.snapshot.request.target, '?');
    const has_session = input.request.message.isPersonal();
    const is_listed = wildcard.matchesAny(settings.edit_paths, .exact, path);
    if (!(is_announced or has_session or is_listed)) return null;
    // Wikis accept anonymous edits. They count like a session's requests to any other path.
    const is_edit_path = is_listed and has_session;
    if (is_safe and !(is_edit_path and isActionLink(query orelse "", status))) return null;
    const names = try hashNames(scratch, response);
    const location = response.first("location") orelse "";
    const class: Class = if (is_announced) .announced else if (is_edit_path) .edit_path else .other;
    const response_id = Wyhash.hash(names +% status, std.mem.sliceTo(location, '?'));
    if (!admit(input, class, response_id)) return null;

    var numbers = [_]u64{ status, names, @intFromBool(is_edit_path), @intFromBool(is_announced) };
    for (&numbers) |*number| number.* = std.mem.nativeToLittle(u64, number.*);
    const payload = try scratch.concat(&.{ std.mem.asBytes(&numbers), location });
    return .{ .topic = "write", .payload = payload };
}

/// Each class of a site's requests has its own rate limits.
const Class = enum { other, edit_path, announced, announced_paths };

fn admit(input: *const Input, class: Class, response_id: u64) bool {
    const class_id = Wyhash.hash(input.owner(), @tagName(class));
    return control_plane.admit(input, &message_budgets.writes(class_id, response_id));
}

fn namesWholeSite(paths: []const u8) bool {
    var each = std.mem.tokenizeAny(u8, paths, ", \t");
    while (each.next()) |path| {
        if (std.mem.eql(u8, path, "/*")) return true;
    }
    return false;
}

/// Whether a GET has performed an action: it has a CSRF token, and is redirected like a form.
/// WordPress moves posts to the trash and switches themes with such links.
fn isActionLink(query: []const u8, status: u16) bool {
    return (status == 302 or status == 303) and
        (std.mem.indexOf(u8, query, "nonce=") != null or
            std.mem.indexOf(u8, query, "token=") != null);
}

/// Hash the set of header names. The result is the same on all nodes.
fn hashNames(scratch: *Scratch, response: Headers) Scratch.Error!u64 {
    const lines = (try response.without(scratch, .{framing_headers})).lines;
    var seen: std.StringHashMapUnmanaged(void) = .empty;
    var sum: u64 = 0;
    for (lines) |line| {
        const name = std.ascii.lowerString(try scratch.alloc(u8, line.name.len), line.name);
        if (try scratch.insert(&seen, name)) sum +%= Wyhash.hash(0, name);
    }
    return sum;
}
