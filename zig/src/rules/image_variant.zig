//! Selects the format and width in which a request gets an image (`[site.images]`).
//!
//! All versions of an image are variants of its URL without `width`, so whatever purges or
//! invalidates the original covers them. They vary by Accept, which the cache sees in a normal form
//! that includes the width, such as `image/avif;width=640`. fetch/storing/image.zig converts images
//! on a miss.

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const PathPattern = @import("path_pattern.zig").PathPattern;
const Request = @import("../http/request_semantics.zig").Request;

pub const width_parameter = "width";
/// Videos and documents in the same directory must not be stored once for each format.
const extensions = [_][]const u8{ ".jpg", ".jpeg", ".png", ".webp" };
const Format = enum { avif, webp };

pub const Buffer = ["image/avif;width=65535".len]u8;

pub const ImageRules = struct {
    paths: []const PathPattern = &.{},
    /// In ascending order.
    widths: []const u16 = &.{},
    /// Best first.
    formats: []const Format = &.{},

    /// Whether the target is that of an image which the site optimizes.
    pub fn covers(self: *const ImageRules, target: []const u8) bool {
        if (self.paths.len == 0) return false;
        const path = std.mem.sliceTo(target, '?');
        for (extensions) |extension| {
            if (std.ascii.endsWithIgnoreCase(path, extension)) break;
        } else {
            return false;
        }
        for (self.paths) |*pattern| {
            if (pattern.written.matches(.exact, path) or pattern.as_sent.matches(.exact, path)) {
                return true;
            }
        }
        return false;
    }

    /// Whether the request retrieves such an image.
    pub fn appliesTo(self: *const ImageRules, request: *const Request) bool {
        return self.covers(request.target) and
            !request.is_object_api and
            (request.method == .get or request.method == .head);
    }

    /// Return the normal form of Accept, or null if the request is not for an image. `image/*`
    /// stands for the original format, and a width of 0 for the original size.
    pub fn normalAccept(
        self: *const ImageRules,
        request: *const Request,
        buffer: *Buffer,
    ) ?[]const u8 {
        if (!self.appliesTo(request)) return null;
        const formats = if (isNavigation(request)) &.{} else self.formats;
        const subtype = for (formats) |format| {
            if (accepts(request, "image/", @tagName(format))) break @tagName(format);
        } else "*";
        var out = std.Io.Writer.fixed(buffer);
        out.print("image/{s};width={d}", .{ subtype, self.chooseWidth(request) }) catch unreachable;
        return out.buffered();
    }

    fn chooseWidth(self: *const ImageRules, request: *const Request) u16 {
        const query = request.target[std.mem.sliceTo(request.target, '?').len..];
        // A peer that refreshes a variant has only the key and the normal form.
        const text = findWidth(query[@min(query.len, 1)..], '&') orelse
            findWidth(if (request.has(.accept)) request.value(.accept) else "", ';') orelse
            return 0;
        const wanted = char_scan.parseDecimal(text) orelse return 0;
        var chosen: u16 = 0;
        for (self.widths) |width| {
            if (chosen < wanted) chosen = width;
        }
        return chosen;
    }
};

/// Whether a browser follows a link. It may save the image under the extension in the URL, so it
/// gets the original format. Its If-None-Match is ignored, because it may name a converted copy.
pub fn isNavigation(request: *const Request) bool {
    return accepts(request, "text/", "html");
}

fn findWidth(parameters: []const u8, separator: u8) ?[]const u8 {
    var parts = std.mem.splitScalar(u8, parameters, separator);
    while (parts.next()) |part| {
        if (std.mem.cutPrefix(u8, part, width_parameter ++ "=")) |value| return value;
    }
    return null;
}

/// Whether Accept names the type with a weight above 0 (RFC 9110 section 12.5.1). Wildcards do
/// not count, because clients that cannot decode the format send them too.
fn accepts(request: *const Request, prefix: []const u8, subtype: []const u8) bool {
    var lines = request.values(.accept);
    while (lines.next()) |line| {
        var members = std.mem.splitScalar(u8, line, ',');
        while (members.next()) |member| {
            var parts = std.mem.splitScalar(u8, member, ';');
            const media_type = char_scan.trim(parts.first());
            if (!std.ascii.startsWithIgnoreCase(media_type, prefix) or
                !std.ascii.eqlIgnoreCase(media_type[prefix.len..], subtype))
            {
                continue;
            }
            while (parts.next()) |part| {
                if (std.ascii.startsWithIgnoreCase(char_scan.trim(part), "q=")) {
                    return std.mem.indexOfAny(u8, part, "123456789") != null;
                }
            }
            return true;
        }
    }
    return false;
}
