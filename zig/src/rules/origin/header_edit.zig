//! Header rules for origin requests, and for responses before they are stored.
//!
//! rules/response_headers.zig applies the rules for responses that are being sent.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const parameters = @import("../conditions/parameters.zig");
const wildcard = @import("../wildcard.zig");
const Headers = http_headers.Headers;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// Request headers that address this cache, whatever the origin receives.
pub const for_this_cache = http_headers.staticNames(&.{
    "cache-control", "if-match",            "if-modified-since", "if-none-match",
    "if-range",      "if-unmodified-since", "pragma",            "range",
});

/// The changes that one header rule makes.
pub const Edit = struct {
    removed: Removed,
    removed_cookies: []const wildcard.Pattern,
    lines: []const struct { header: http_headers.Header, is_client_address: bool },

    pub fn apply(
        self: *const Edit,
        scratch: *Scratch,
        headers: Headers,
        client_address: []const u8,
    ) Scratch.Error!Headers {
        var edited = try self.removeCookies(scratch, try headers.without(scratch, .{self.removed}));
        for (self.lines) |line| {
            edited = try edited.replace(scratch, .{
                .name = line.header.name,
                .value = if (line.is_client_address) client_address else line.header.value,
            });
        }
        return edited;
    }

    /// Return request headers without those that the rule removes or replaces, which cannot select
    /// a variant. Those in `keyed` stay. So does one that is set to the client's address, with that
    /// value.
    pub fn hide(
        self: *const Edit,
        scratch: *Scratch,
        headers: Headers,
        client_address: []const u8,
        keyed: http_headers.NameSet,
    ) Scratch.Error!Headers {
        var visible = try self.removeCookies(
            scratch,
            try headers.without(scratch, .{Hidden{ .edit = self, .keyed = keyed }}),
        );
        for (self.lines) |line| {
            if (line.is_client_address) {
                visible = try visible.replace(scratch, .{
                    .name = line.header.name,
                    .value = client_address,
                });
            }
        }
        return visible;
    }

    pub fn setsClientAddress(self: *const Edit, name: []const u8) bool {
        for (self.lines) |line| {
            if (line.is_client_address and line.header.is(name)) return true;
        }
        return false;
    }

    fn removeCookies(self: *const Edit, scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
        if (self.removed_cookies.len == 0) return headers;
        var kept: std.ArrayList([]const u8) = .empty;
        var cookies = parameters.cookiesIn(headers.values("cookie"));
        while (cookies.next()) |cookie| {
            for (self.removed_cookies) |pattern| {
                if (parameters.isCookieName(pattern, cookie.name)) break;
            } else try scratch.append(&kept, cookie.text);
        }
        if (kept.items.len == 0) {
            return headers.without(scratch, .{http_headers.staticNames(&.{"cookie"})});
        }
        return headers.replace(scratch, .{
            .name = "Cookie",
            .value = try scratch.join("; ", kept.items),
        });
    }
};

/// The set of header names that a rule removes.
const Removed = struct {
    /// Lowercase.
    patterns: []const wildcard.Pattern,
    /// Names that no pattern removes, such as Host.
    protected: http_headers.NameSet,

    pub fn has(self: Removed, name: []const u8) bool {
        return wildcard.matchesAny(self.patterns, .ignored, name) and !self.protected.has(name);
    }
};

/// The set of header names that `Edit.hide` removes.
const Hidden = struct {
    edit: *const Edit,
    keyed: http_headers.NameSet,

    pub fn has(self: Hidden, name: []const u8) bool {
        if (for_this_cache.has(name) or self.keyed.has(name)) return false;
        for (self.edit.lines) |line| {
            if (std.ascii.eqlIgnoreCase(line.header.name, name)) return true;
        }
        return self.edit.removed.has(name);
    }
};
