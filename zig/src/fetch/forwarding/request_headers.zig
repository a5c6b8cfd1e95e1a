//! Helpers for the headers that are built in the same way for requests to an origin and to a peer.

const std = @import("std");
const http_headers = @import("../../http/headers.zig");
const upgrade = @import("../../http/proxying/upgrade.zig");
const vary = @import("../../http/caching/vary.zig");
const Headers = @import("../../http/headers.zig").Headers;
const Input = @import("../state/input.zig").Input;
const Metadata = @import("../../http/caching/metadata.zig").Metadata;
const Scratch = @import("../../http/scratch.zig").Scratch;

pub const client_conditionals =
    http_headers.staticNames(&.{ "if-none-match", "if-modified-since", "if-range", "range" });

/// Return the request headers with the Accept-Encoding value under which a cached response was
/// stored, for revalidating that response or fetching more of it. With a different value, the
/// origin could respond with a different representation than the stored one.
pub fn withStoredCoding(
    scratch: *Scratch,
    headers: Headers,
    meta: *const Metadata,
) Scratch.Error!Headers {
    const index = http_headers.indexOf(
        meta.vary_names[0..meta.vary_values.len],
        vary.accept_encoding,
    ) orelse return headers;
    // The request may outlive the stored object that `meta` points into.
    const value = try scratch.concat(&.{meta.vary_values[index] orelse return headers});
    return headers.replace(scratch, .{ .name = "Accept-Encoding", .value = value });
}

/// If the client requests a protocol upgrade, such as to WebSocket, add the Connection and Upgrade
/// headers for it to a request to an origin or a peer.
pub fn addUpgrade(input: *const Input, scratch: *Scratch, headers: Headers) Scratch.Error!Headers {
    const request = &input.snapshot.request;
    if (!request.is_upgrade) return headers;
    return withUpgrade(scratch, headers, request.value(.upgrade));
}

pub fn withUpgrade(
    scratch: *Scratch,
    headers: Headers,
    protocols: []const u8,
) Scratch.Error!Headers {
    // Some applications compare this name in lowercase only.
    const value = if (upgrade.isWebSocket(protocols)) "websocket" else protocols;
    return headers.extend(scratch, &.{
        .{ .name = "Connection", .value = "Upgrade" },
        .{ .name = "Upgrade", .value = value },
    });
}

test "slices: the requested coding stays valid after its manifest is freed" {
    var buffer: [256]u8 = undefined;
    var scratch = Scratch.init(&buffer);
    var manifest = "gzip".*;
    const headers = try withStoredCoding(&scratch, .{}, &.{
        .vary_names = &.{vary.accept_encoding},
        .vary_values = &.{&manifest},
    });
    @memset(&manifest, 'x');
    try std.testing.expectEqualStrings("gzip", headers.first(vary.accept_encoding).?);
}
