//! Names by which an origin groups responses for purging: surrogate keys, and cache groups (RFC
//! 9875).

const std = @import("std");
const structured_fields = @import("../structured_fields.zig");
const Headers = @import("../headers.zig").Headers;
const Scratch = @import("../scratch.zig").Scratch;

pub const surrogate_key = "surrogate-key";
pub const cache_tag = "cache-tag";

/// The limit of Fastly and Cloudflare.
pub const tag_bytes_max = 1024;
const tags_max = 1000;
/// For all tags of a response, with one separator each.
const tag_block_bytes_max = 16384;
/// RFC 9875 section 2 requires at least 32 groups of 32 characters.
pub const groups_max = 64;
pub const group_bytes_max = 128;

/// Whether `text` is a valid surrogate key: visible ASCII without commas, and not too long.
pub fn isTag(text: []const u8) bool {
    for (text) |byte| {
        if (byte <= ' ' or byte > '~' or byte == ',') return false;
    }
    return text.len > 0 and text.len <= tag_bytes_max;
}

/// Return the distinct tags in Surrogate-Key and Cache-Tag, in order. Spaces and commas separate
/// tags in both headers. Invalid tags and those beyond the limits are ignored.
pub fn parseTags(scratch: *Scratch, headers: Headers) Scratch.Error![]const []const u8 {
    var list = TagList{};
    for ([_][]const u8{ surrogate_key, cache_tag }) |name| {
        var values = headers.values(name);
        while (values.next()) |value| try list.add(scratch, value);
    }
    return list.tags.items;
}

/// Whether `parseTags` keeps every tag in this value of Surrogate-Key.
pub fn areAllStored(scratch: *Scratch, value: []const u8) Scratch.Error!bool {
    var list = TagList{};
    try list.add(scratch, value);
    return !list.has_invalid and !list.has_overflowed;
}

const TagList = struct {
    tags: std.ArrayList([]const u8) = .empty,
    seen: std.StringHashMapUnmanaged(void) = .empty,
    block_bytes: usize = 0,
    has_invalid: bool = false,
    has_overflowed: bool = false,

    fn add(self: *TagList, scratch: *Scratch, value: []const u8) Scratch.Error!void {
        var words = std.mem.tokenizeAny(u8, value, " \t,");
        while (!self.has_overflowed) {
            const tag = words.next() orelse return;
            if (!isTag(tag)) {
                self.has_invalid = true;
            } else if (try scratch.insert(&self.seen, tag)) {
                self.block_bytes += tag.len + 1;
                self.has_overflowed = self.tags.items.len == tags_max or
                    self.block_bytes > tag_block_bytes_max;
                if (!self.has_overflowed) try scratch.append(&self.tags, tag);
            }
        }
    }
};

/// Return the distinct groups in the header `name`, a list of strings (RFC 9875 section 2). An
/// invalid header counts as absent. Other members and those beyond the limits are ignored.
pub fn parseGroups(
    scratch: *Scratch,
    headers: Headers,
    name: []const u8,
) Scratch.Error![]const []const u8 {
    const value = try headers.combined(scratch, name) orelse return &.{};
    var groups: std.ArrayList([]const u8) = .empty;
    var seen: std.StringHashMapUnmanaged(void) = .empty;
    for (try structured_fields.parseList(scratch, value) orelse return &.{}) |member| {
        if (member.value != .string or member.value.string.len > group_bytes_max) continue;
        if (try scratch.insert(&seen, member.value.string)) {
            try scratch.append(&groups, member.value.string);
        }
        if (groups.items.len == groups_max) break;
    }
    return groups.items;
}
