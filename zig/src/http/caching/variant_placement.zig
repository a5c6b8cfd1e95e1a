//! Chooses the cache key of a response with Vary, and limits the variants of a URL (RFC 9111
//! section 4.1).
//!
//! A Vary marker at the URL's primary key lists the selecting headers and the variants. Its nonce
//! is part of every variant key, so deleting the marker invalidates all variants at once. The key
//! format is part of the cache file format.

const std = @import("std");
const http_headers = @import("../headers.zig");
const vary = @import("vary.zig");
const Headers = http_headers.Headers;
const Reason = @import("types.zig").Reason;
const Scratch = @import("../scratch.zig").Scratch;

pub const key_prefix = "vary:";
/// A marker's metadata lists the suffix of each variant key, and is limited to 64 KiB.
const suffix_bytes_max = 2048;
const list_bytes_max = 48 * 1024;
const suffix_overhead_bytes = 3;

const List = []const []const u8;

pub const Marker = struct {
    nonce: u64,
    names: vary.Names,
    /// Key suffixes of the variants, oldest first.
    variants: List = &.{},

    /// Return the key of the variant with this suffix.
    pub fn keyOf(
        self: Marker,
        scratch: *Scratch,
        primary_key: []const u8,
        suffix: []const u8,
    ) Scratch.Error![]const u8 {
        return scratch.print(key_prefix ++ "{d}:{s}{d}:{s}", .{
            self.nonce,
            suffix,
            primary_key.len,
            primary_key,
        });
    }

    /// Return the keys of all variants that can serve a request, best first.
    pub fn acceptableKeys(
        self: Marker,
        scratch: *Scratch,
        primary_key: []const u8,
        request: Headers,
    ) Scratch.Error!List {
        const acceptable = try vary.acceptableValues(scratch, self.names, request);
        const keys = try scratch.alloc([]const u8, acceptable.len);
        for (acceptable, keys) |values, *key| {
            key.* = try self.keyOf(scratch, primary_key, try suffixOf(scratch, self.names, values));
        }
        return keys;
    }
};

/// Encode selecting headers for a key. Each item has its length, so no value can imitate a
/// separator.
pub fn suffixOf(
    scratch: *Scratch,
    names: vary.Names,
    values: vary.Values,
) Scratch.Error![]const u8 {
    const parts = try scratch.alloc([]const u8, names.len);
    for (names, values, parts) |name, value, *part| {
        part.* = try if (value) |text|
            scratch.print("{d}:{s}{d}:{s}", .{ name.len, name, text.len, text })
        else
            scratch.print("{d}:{s}-", .{ name.len, name });
    }
    return scratch.join("", parts);
}

pub const Input = struct {
    primary_key: []const u8,
    request: Headers,
    response: Headers,
    /// The request headers that select the response; not empty.
    names: vary.Names,
    /// The marker that is stored now. Null starts a new one, which is the only way to drop a name.
    marker: ?Marker,
    /// A number that no marker has had.
    new_nonce: u64,
    names_max: u32,
    variants_max: u32,
    key_bytes_max: u32,
};

pub const Placement = struct {
    key: []const u8,
    values: vary.Values,
    marker: Marker,
    is_marker_changed: bool,
    /// Keys of variants that would hide this one, or that exceed the limit.
    obsolete_keys: List,
};

pub const Outcome = union(enum) {
    rejected: Reason,
    placed: Placement,
};

/// Decide where to store a response. One that brings a new name starts a new marker, which makes
/// the older variants unreachable.
pub fn place(scratch: *Scratch, input: *const Input) Scratch.Error!Outcome {
    if (input.names.len > input.names_max) return .{ .rejected = .vary_names };
    var marker = Marker{ .nonce = input.new_nonce, .names = input.names };
    var is_stored = false;
    if (input.marker) |stored| {
        const all = (try http_headers.NameSet.init(scratch, &.{ stored.names, input.names })).names;
        if (all.len <= input.names_max) {
            is_stored = all.len == stored.names.len;
            if (is_stored) marker = stored else marker.names = all;
        }
    }
    const values = try vary.storageValues(scratch, marker.names, input.request, input.response);
    const suffix = try suffixOf(scratch, marker.names, values);
    const key = try marker.keyOf(scratch, input.primary_key, suffix);
    if (key.len > input.key_bytes_max or suffix.len > suffix_bytes_max) {
        return .{ .rejected = .vary_values };
    }

    var obsolete: std.ArrayList([]const u8) = .empty;
    // The request would find an older copy in a better coding instead of this response.
    if (is_stored) {
        for (try marker.acceptableKeys(scratch, input.primary_key, input.request)) |better| {
            if (std.mem.eql(u8, better, key)) break;
            if (better.len <= input.key_bytes_max) try scratch.append(&obsolete, better);
        }
    }
    const is_new = http_headers.indexOf(marker.variants, suffix) == null;
    if (is_new) {
        var variants = std.ArrayList([]const u8).initBuffer(
            try scratch.alloc([]const u8, marker.variants.len + 1),
        );
        variants.appendSliceAssumeCapacity(marker.variants);
        variants.appendAssumeCapacity(suffix);
        const first, const end = findSurplus(variants.items, input.variants_max);
        for (variants.items[first..end]) |old| {
            try scratch.append(&obsolete, try marker.keyOf(scratch, input.primary_key, old));
        }
        variants.replaceRangeAssumeCapacity(first, end - first, &.{});
        marker.variants = variants.items;
    }
    return .{ .placed = .{
        .key = key,
        .values = values,
        .marker = marker,
        .is_marker_changed = is_new,
        .obsolete_keys = obsolete.items,
    } };
}

/// Return the range of variants to drop, so that the rest fits a marker in number and in bytes. The
/// oldest half stays, so a flood of made-up header values evicts only its own variants.
fn findSurplus(variants: List, count_max: usize) [2]usize {
    var bytes: usize = 0;
    var first: usize = 0;
    for (variants, 1..) |suffix, count| {
        bytes += suffix.len + suffix_overhead_bytes;
        if (count <= count_max / 2 and bytes <= list_bytes_max / 2) first = count;
    }
    var end = first;
    while (variants.len - (end - first) > count_max or bytes > list_bytes_max) : (end += 1) {
        bytes -= variants[end].len + suffix_overhead_bytes;
    }
    return .{ first, end };
}
