//! The `methods` condition of site rules, including method overrides.
//!
//! A request can name other methods in headers such as X-HTTP-Method-Override, or in the query
//! parameter `_method`. The node cannot know which one the origin obeys, so each kind of rule errs
//! on its safe side, as for a path with several interpretations.

const std = @import("std");
const header_classes = @import("../../http/proxying/header_classes.zig");
const http_headers = @import("../../http/headers.zig");
const parameters = @import("parameters.zig");
const rules_path = @import("../path.zig");
const Request = @import("../../http/request_semantics.zig").Request;

/// A request with more overrides is assumed to have any method.
const overrides_max = 4;
/// The longest registered method has 17 bytes.
const method_bytes_max = 24;

/// The overrides of one request. They are read once, and only if a rule needs them.
pub const Overrides = struct {
    is_read: bool = false,
    /// Whether an override is malformed or exceeds a limit.
    has_unknown: bool = false,
    count: usize = 0,
    methods: [overrides_max]struct { bytes: [method_bytes_max]u8, length: usize } = undefined,

    /// `scratch` must be as long as `query`.
    pub fn read(self: *Overrides, request: *const Request, query: []const u8, scratch: []u8) void {
        if (self.is_read) return;
        self.is_read = true;
        const bytes = request.head.bytes;
        for (request.head.headers) |header| {
            if (header_classes.isMethodOverride(header.name(bytes))) self.add(header.value(bytes));
        }
        var parts = std.mem.tokenizeAny(u8, query, "&;");
        while (parts.next()) |part| {
            const name, const value = http_headers.partition(part, '=');
            if (!isParameter(parameters.decodeForm(name, scratch))) continue;
            self.add(rules_path.decode(value orelse "", scratch));
        }
    }

    fn isParameter(decoded: []const u8) bool {
        var buffer: parameters.NameBuffer = undefined;
        const name = parameters.phpName(std.mem.sliceTo(decoded, '['), &buffer);
        return std.ascii.eqlIgnoreCase(name, "_method");
    }

    fn add(self: *Overrides, list: []const u8) void {
        var methods = std.mem.tokenizeAny(u8, list, ", \t");
        while (methods.next()) |method| {
            const is_plain = for (method) |byte| {
                if (!std.ascii.isAlphabetic(byte) and byte != '-') break false;
            } else method.len <= method_bytes_max;
            if (!is_plain or self.count == overrides_max) {
                self.has_unknown = true;
                return;
            }
            @memcpy(self.methods[self.count].bytes[0..method.len], method);
            self.methods[self.count].length = method.len;
            self.count += 1;
        }
    }
};

pub const MethodCondition = struct {
    names: []const []const u8,
    /// Which methods must be in `names`: the real one, or any or all of it and its overrides.
    mode: enum { real, any, all },

    /// Unless the mode is `real`, `overrides` must have been read.
    pub fn matches(self: MethodCondition, method: []const u8, overrides: *const Overrides) bool {
        const is_listed = http_headers.indexOf(self.names, method) != null;
        return switch (self.mode) {
            .real => is_listed,
            .any => self.has(method) or self.isAmbiguous(method, overrides),
            .all => is_listed and !self.isAmbiguous(method, overrides),
        };
    }

    /// Whether the result depends on which method the origin obeys.
    pub fn isAmbiguous(self: MethodCondition, method: []const u8, others: *const Overrides) bool {
        if (self.mode == .real) return false;
        for (others.methods[0..others.count]) |*other| {
            if (self.has(other.bytes[0..other.length]) != self.has(method)) return true;
        }
        return others.has_unknown;
    }

    /// Case is ignored, because some origins convert the method to upper case.
    fn has(self: MethodCondition, method: []const u8) bool {
        for (self.names) |name| {
            if (std.ascii.eqlIgnoreCase(method, name)) return true;
        }
        return false;
    }
};
