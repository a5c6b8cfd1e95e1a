//! The buffered part of a request body, and how the body is framed on its way to an origin or a
//! peer. fetch/body_forwarding.zig receives and sends it.

const std = @import("std");
const classification = @import("../../http/classification.zig");
const http_headers = @import("../../http/headers.zig");
const memory_account = @import("../../memory_account.zig");
const request_buffering = @import("../../rules/request_buffering.zig");
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Spill = @import("../../upstream/spill.zig").Spill;

pub const BodyTransfer = struct {
    state: enum {
        buffering,
        /// Buffering has ended. The request body waits until the request headers have been sent to
        /// the origin.
        connecting,
        /// Waiting for the origin's 100 Continue.
        expecting,
        sending,
        /// Nothing more of the request body has to be forwarded: there is none, all of it has been
        /// handed to the origin request, or the origin accepts no more of it.
        done,
        /// The request body did not have its declared length, or could not be buffered.
        broken,
    } = .buffering,
    /// The bytes of the request body that have been received but not forwarded yet. The earliest
    /// are in `memory`, and any further ones in the temporary file `spill`.
    memory: std.ArrayList(u8) = .empty,
    spill: ?*Spill = null,
    received_bytes: u64 = 0,
    is_complete: bool = false,
    buffering_since_ms: ?u64 = null,
    /// When the current wait began, or null if there is none. The transfer of a request body may
    /// wait for the client, the disk or the origin's 100 Continue.
    waiting_since_ms: ?u64 = null,
    /// How long the origin has waited for the client to send the current 128 KiB of the request
    /// body (`slow_client_bytes` in body_forwarding.zig), excluding the current wait. This detects
    /// slow clients.
    waited_ms: u64 = 0,

    /// Discard the buffered part of the request body, and ignore any bytes that still arrive.
    /// Further calls do nothing.
    pub fn deinit(self: *BodyTransfer) void {
        memory_account.freeList(&self.memory);
        if (self.spill) |spill| spill.close();
        self.* = .{ .state = .done };
    }

    /// Return the request body if all of it is in memory, so that it is sent together with the
    /// request headers. Returns null if it must be streamed.
    pub fn inlineBody(self: *const BodyTransfer) ?[]const u8 {
        return if (self.state == .done) self.memory.items else null;
    }

    /// Return how many milliseconds the transfer of the request body has been waiting, for example
    /// for the client. If it was not waiting, the wait begins now, and the result is 0.
    pub fn wait(self: *BodyTransfer, now_ms: u64) u64 {
        self.waiting_since_ms = self.waiting_since_ms orelse now_ms;
        return now_ms - self.waiting_since_ms.?;
    }
};

/// Whether origins expect a body in a request with this method: POST, PUT or PATCH.
pub fn hasContent(method: []const u8) bool {
    return http_headers.indexOf(&.{ "POST", "PUT", "PATCH" }, method) != null;
}

/// Add the headers that delimit the body of a request to an origin or a peer: Content-Length or
/// `Transfer-Encoding: chunked`, and Expect if that is forwarded.
pub fn addFraming(
    input: *const Input,
    scratch: *Scratch,
    method: []const u8,
    headers: http_headers.Headers,
) Scratch.Error!http_headers.Headers {
    const request = &input.snapshot.request;
    // An origin may require a length of 0, or a signature may cover it.
    const keeps_length = request.has(.content_length) and !classification.isCacheable(method);
    if (!request.hasBody() and !hasContent(method) and !keeps_length) return headers;
    const length = input.buffered_body_bytes orelse request.content_length;
    var all = try headers.extend(scratch, &.{if (isSentChunked(input))
        .{ .name = "Transfer-Encoding", .value = "chunked" }
    else
        .{
            .name = "Content-Length",
            .value = try scratch.print("{d}", .{length}),
        }});
    // An origin that ignores this body would parse it as the next request.
    if (request.hasBody() and !hasContent(method)) {
        all = try all.extend(scratch, &.{.{ .name = "Connection", .value = "close" }});
    }
    if (forwardsExpect(input)) {
        return all.extend(scratch, &.{.{ .name = "Expect", .value = "100-continue" }});
    }
    return all;
}

pub fn forwardsExpect(input: *const Input) bool {
    const request = &input.snapshot.request;
    return request.hasBody() and request.expects_continue and findPolicy(input) == .stream;
}

pub fn isSentChunked(input: *const Input) bool {
    return input.snapshot.request.is_chunked and input.buffered_body_bytes == null;
}

pub fn findPolicy(input: *const Input) request_buffering.Policy {
    var rules = input.snapshot.decision.actions(.request_buffering, null);
    const mode = if (rules.next()) |rule| rule.mode else .auto;
    return request_buffering.choose(mode, &input.snapshot.request);
}
