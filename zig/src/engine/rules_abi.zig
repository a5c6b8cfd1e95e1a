//! C ABI of a site's rules: `nc_site_*`, documented in neurocache.h.
//!
//! Python evaluates rules with the same functions as the engine's threads, but counts nothing.

const std = @import("std");
const sys = @import("../sys.zig");
const binary_reader = @import("../shared/binary_reader.zig");
const abi_types = @import("../shared/abi_types.zig");
const char_scan = @import("../http/char_scan.zig");
const dot_segments = @import("../http/dot_segments.zig");
const image_variant = @import("../rules/image_variant.zig");
const request_semantics = @import("../http/request_semantics.zig");
const rule_table = @import("../rules/rule_table.zig");
const synthetic = @import("../proxy/synthetic.zig");
const Address = @import("../net/remote_address.zig").Address;
const Allocator = std.mem.Allocator;
const IgnoredCookies = @import("../rules/ignored_cookies.zig").IgnoredCookies;
const Request = request_semantics.Request;
const Site = @import("../rules/site_table.zig").Site;
const Writer = std.Io.Writer;

const header_count_max = 4096;

pub const Handle = struct { arena: std.heap.ArenaAllocator, site: Site };
const Bytes = extern struct { data: [*]u8, length: u64 };
const Error = binary_reader.Error || rule_table.Error || Writer.Error;

/// A request as neuro/edge/sites/rule_table.py encodes it.
const EncodedRequest = struct {
    method: []const u8,
    scheme: request_semantics.Scheme,
    authority: []const u8,
    target: []const u8,
    headers: []const struct { name: []const u8, value: []const u8 },
};

const Query = union(enum) {
    key,
    image_accept,
    decision: struct {
        address: []const u8,
        /// The country and the AS number.
        location: ?[2]u32,
        skipped_tags: u8,
        now_s: u64,
        is_miss: bool,
        has_pass: bool,
    },
};

fn statusOf(err: Error) abi_types.Status {
    return if (err == error.OutOfMemory) abi_types.no_memory else abi_types.invalid;
}

export fn nc_site_create(bytes: [*]const u8, length: u64, out: *?*Handle) abi_types.Status {
    out.* = create(bytes[0..@intCast(length)]) catch |err| return statusOf(err);
    return abi_types.ok;
}

fn create(bytes: []const u8) Error!*Handle {
    const handle = try sys.allocator.create(Handle);
    handle.arena = .init(sys.allocator);
    errdefer nc_site_destroy(handle);
    const memory = handle.arena.allocator();
    var reader = binary_reader.Reader{ .bytes = try memory.dupe(u8, bytes) };
    handle.site = try reader.value(Site, memory);
    handle.site.cookies = try reader.value(IgnoredCookies, memory);
    return if (reader.isAtEnd()) handle else error.Invalid;
}

export fn nc_site_destroy(handle: *Handle) void {
    handle.arena.deinit();
    sys.allocator.destroy(handle);
}

export fn nc_site_query(
    handle: *const Handle,
    bytes: [*]const u8,
    length: u64,
    out: *Bytes,
) abi_types.Status {
    var arena = std.heap.ArenaAllocator.init(sys.allocator);
    defer arena.deinit();
    const result = answer(&handle.site, bytes[0..@intCast(length)], arena.allocator()) catch |err| {
        return statusOf(err);
    };
    out.* = .{ .data = result.ptr, .length = result.len };
    return abi_types.ok;
}

fn answer(site: *const Site, bytes: []const u8, memory: Allocator) Error![]u8 {
    var reader = binary_reader.Reader{ .bytes = bytes };
    var request = try readRequest(site, &reader, memory);
    const key = site.writeKey(&request, try memory.alloc(u8, bytes.len + 16)) orelse {
        return error.Invalid;
    };
    const options = switch (try reader.value(Query, memory)) {
        .key => return pack(&.{key}),
        .image_accept => {
            return pack(&.{
                site.key.images.normalAccept(
                    &request,
                    try memory.create(image_variant.Buffer),
                ) orelse "",
            });
        },
        .decision => |options| options,
    };
    // The allocator would fill all of this in a safe build, and little of it is used.
    const block = std.c.malloc(@sizeOf(rule_table.Scratch)) orelse return error.OutOfMemory;
    const scratch: *rule_table.Scratch = @ptrCast(@alignCast(block));
    defer std.c.free(scratch);
    const address = Address.parse(options.address);
    var stats = abi_types.Stats{};
    var evaluation = rule_table.Evaluation{};
    try evaluation.evaluate(site.rules, .{
        .request = &request,
        .key = key,
        .address = if (address) |*known| known else null,
        .location = if (options.location) |known| .{ .known = .{ known[0], known[1] } } else null,
        .challenge_issuer = if (options.has_pass) null else .{ .keys = &.{}, .stats = &stats },
        .limiter = null,
        .now_s = options.now_s,
        .skipped_tags = options.skipped_tags,
    }, scratch);
    if (options.is_miss) try evaluation.evaluateMiss();
    const decision: *const rule_table.Decision = &evaluation.decision;
    const response = allocate(decision, synthetic.describe) orelse {
        return error.OutOfMemory;
    };
    defer std.c.free(response.ptr);
    return pack(&.{
        key,
        std.mem.sliceAsBytes(decision.matches),
        response,
        if (decision.bypasses_cache) "1" else "",
        decision.base_path,
        decision.rewritten,
    });
}

fn readRequest(site: *const Site, reader: *binary_reader.Reader, memory: Allocator) Error!Request {
    const encoded = try reader.value(EncodedRequest, memory);
    var request = Request{
        .scheme = encoded.scheme,
        .method = request_semantics.methodOf(encoded.method),
    };
    if (encoded.headers.len > header_count_max or
        encoded.authority.len > request.authority.bytes.len)
    {
        return error.Invalid;
    }
    @memcpy(request.authority.bytes[0..encoded.authority.len], encoded.authority);
    request.authority.length = @intCast(encoded.authority.len);
    request.target = dot_segments.remove(
        encoded.target,
        try memory.alloc(u8, encoded.target.len),
    ) orelse return error.Invalid;
    const table = try memory.alloc(request_semantics.Header, encoded.headers.len);
    for (encoded.headers, table) |header, *entry| entry.* = .{
        .name_offset = @intCast(header.name.ptr - reader.bytes.ptr),
        .name_length = @intCast(header.name.len),
        .value_offset = @intCast(header.value.ptr - reader.bytes.ptr),
        .value_length = @intCast(header.value.len),
    };
    request.head = .{
        .bytes = reader.bytes,
        .method = encoded.method,
        .target = encoded.target,
        .is_encoded = true,
        .minor_version = 1,
        .headers = table,
    };
    request.indexHeaders();
    if (request.has(.content_length)) {
        request.content_length = char_scan.parseDecimal(request.value(.content_length)) orelse 0;
    }
    request.has_session_cookie = !site.cookies.areAllOf(&request);
    return request;
}

fn pack(texts: []const []const u8) Error![]u8 {
    return allocate(texts, writeTexts) orelse error.OutOfMemory;
}

fn writeTexts(texts: []const []const u8, out: *Writer) Writer.Error!void {
    for (texts) |text| {
        try out.writeInt(u32, @intCast(text.len), .little);
        try out.writeAll(text);
    }
}

export fn nc_site_rule_applies(
    handle: *const Handle,
    match: u32,
    status: u16,
    content_type: [*]const u8,
    length: u64,
) u8 {
    const found: rule_table.Match = @bitCast(match);
    if (found.index >= handle.site.rules.len) return 0;
    return @intFromBool(found.appliesTo(handle.site.rules, .{
        .status = status,
        .content_type = content_type[0..@intCast(length)],
    }));
}

export fn nc_remove_dot_segments(target: [*]const u8, length: u64, out: [*]u8) u64 {
    const buffer = out[0..@intCast(length)];
    const result = dot_segments.remove(target[0..buffer.len], buffer).?;
    @memmove(buffer[0..result.len], result);
    return result.len;
}

/// Return what `write` writes for `subject` in malloc'd memory, or null if there is not enough.
fn allocate(
    subject: anytype,
    comptime write: fn (@TypeOf(subject), *std.Io.Writer) std.Io.Writer.Error!void,
) ?[]u8 {
    var counter = std.Io.Writer.Discarding.init(&.{});
    write(subject, &counter.writer) catch return null;
    const length: usize = @intCast(counter.fullCount());
    var out = std.Io.Writer.fixed(
        @as([*]u8, @ptrCast(std.c.malloc(length + 1) orelse return null))[0..length],
    );
    write(subject, &out) catch unreachable;
    return out.buffered();
}
