//! The request that a miss serves, with its thread and its memory.
//!
//! Code that only makes decisions takes this instead of the miss. It gives no access to the stage,
//! the client, or the locks and pins of the miss.

const std = @import("std");
const request_events = @import("../../proxy/request_events.zig");
const scratch_bytes = @import("../miss.zig").scratch_bytes;
const CacheRequest = @import("../../rules/origin/request_rules.zig").CacheRequest;
const Context = @import("../miss.zig").Context;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const PeerState = @import("../../proxy/peer_requests.zig").State;

pub const Input = struct {
    context: *Context,
    /// The ID of the miss.
    id: u64,
    /// Memory that lives as long as the miss.
    arena: std.heap.ArenaAllocator,
    /// The request event.
    event: *request_events.Blob,
    /// Both point into `event`. `origin_request.prepare` sets `request`.
    snapshot: *request_events.Snapshot,
    request: CacheRequest = undefined,
    is_background: bool,
    /// The length of the request body, if all of it arrived before an origin was contacted.
    buffered_body_bytes: ?u64 = null,
    /// Whether the request has passed this node before. The earlier pass waits for this one.
    has_passed_before: bool = false,
    /// Whether the request is for an image that the site optimizes.
    is_image: bool = false,
    /// How often the request has started over because its version of a sliced file was gone.
    restart_count: u8 = 0,
    /// What a peer has stated about its request.
    from_peer: PeerState = .{},

    pub fn loop(self: *const Input) *LoopContext {
        return &self.context.worker.loop;
    }

    /// Whether the client is another node.
    pub fn isForPeer(self: *const Input) bool {
        return self.from_peer.operation != null;
    }

    pub fn primaryKey(self: *const Input) []const u8 {
        const event = &self.event.event;
        return event.data.?[event.key_offset..][0..event.key_length];
    }

    /// Return `bytes` in memory that outlives the current step.
    pub fn keep(self: *Input, bytes: []const u8) error{OutOfMemory}![]const u8 {
        const is_in_scratch =
            @intFromPtr(bytes.ptr) -% @intFromPtr(self.context.scratch_buffer.ptr) < scratch_bytes;
        return if (is_in_scratch) try self.arena.allocator().dupe(u8, bytes) else bytes;
    }

    pub fn keepAll(self: *Input, texts: []const []const u8) error{OutOfMemory}![]const []const u8 {
        const kept = try self.arena.allocator().alloc([]const u8, texts.len);
        for (texts, kept) |text, *copy| copy.* = try self.keep(text);
        return kept;
    }
};
