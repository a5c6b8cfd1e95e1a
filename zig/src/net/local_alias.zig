//! Serves `localhost` as a site's `public_url`, so that the site can be tried on the node's host.
//!
//! proxy/client_identity.zig replaces the scheme and the authority before the rules see a request,
//! unless that could bypass a protection. The request therefore uses the public cache keys, and the
//! origin gets the public host. Only one site can serve `localhost`, so a node has one alias.
//! neuro/edge/sites/site_table.py chooses it.

const std = @import("std");
const sys = @import("../sys.zig");
const authority = @import("../http/authority.zig");
const Scheme = @import("../http/request_semantics.zig").Scheme;

pub const local_hosts = [_][]const u8{ "localhost", "127.0.0.1", "[::1]" };

pub const Alias = struct {
    scheme: Scheme = .http,
    /// Empty if the node has no alias.
    authority: authority.Authority = .{},
    generation: u64 = 0,
    next: ?*Alias = null,

    /// `url` has a scheme and an authority, or is empty.
    pub fn create(url: []const u8) error{ Invalid, OutOfMemory }!*Alias {
        var alias = Alias{};
        if (url.len > 0) {
            const end = std.mem.indexOf(u8, url, "://") orelse return error.Invalid;
            alias.scheme = std.meta.stringToEnum(Scheme, url[0..end]) orelse return error.Invalid;
            const text = url[end + "://".len ..];
            if (!authority.normalize(text, &alias.authority)) return error.Invalid;
        }
        const self = try sys.allocator.create(Alias);
        self.* = alias;
        return self;
    }

    pub fn destroy(self: *Alias) void {
        sys.allocator.destroy(self);
    }

    /// Whether there is an alias, and a normalized authority has a local host.
    pub fn covers(self: *const Alias, text: []const u8) bool {
        return self.authority.length > 0 and isLocal(text);
    }

    /// Make a Location on the public URL relative, so that the client stays on this node. Edits the
    /// response head in place, and returns its new length.
    pub fn shortenLocation(self: *const Alias, head: []u8) usize {
        const name = "\r\nlocation: ";
        const start = (findIgnoringCase(head, name) orelse return head.len) + name.len;
        var end = start;
        for ([_][]const u8{ @tagName(self.scheme), "://", self.authority.slice() }) |part| {
            if (!std.ascii.startsWithIgnoreCase(head[end..], part)) return head.len;
            end += part.len;
        }
        const path = head[end..];
        // A browser takes `//`, also with a backslash or a tab, for the start of another host.
        if (path.len < 2 or path[0] != '/') return head.len;
        if (std.mem.indexOfScalar(u8, "/\\\t", path[1]) != null) return head.len;
        std.mem.copyForwards(u8, head[start..], path);
        return start + path.len;
    }
};

/// Whether a normalized authority names the host of the client itself.
pub fn isLocal(text: []const u8) bool {
    for (local_hosts) |host| {
        if (!std.mem.startsWith(u8, text, host)) continue;
        return text.len == host.len or text[host.len] == ':';
    }
    return false;
}

fn findIgnoringCase(text: []const u8, wanted: []const u8) ?usize {
    for (0..text.len) |at| {
        if (std.ascii.startsWithIgnoreCase(text[at..], wanted)) return at;
    }
    return null;
}
