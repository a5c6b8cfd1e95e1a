//! The request that a cache miss serves, together with its thread and its memory.
//!
//! Functions that only make decisions take this struct instead of the whole `Miss`. They therefore
//! cannot change the stage of the miss, write to its client, or release its locks.

const std = @import("std");
const anonymity = @import("../../rules/origin/anonymity.zig");
const http_headers = @import("../../http/headers.zig");
const request_events = @import("../../proxy/request_events.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const scratch_bytes = @import("context.zig").scratch_bytes;
const sys = @import("../../sys.zig");
const Address = @import("../../net/remote_address.zig").Address;
const CacheRequest = @import("../../rules/origin/request_rules.zig").CacheRequest;
const Causes = @import("../../rules/origin/miss_causes.zig").Causes;
const ClientTag = @import("../../eviction/usage.zig").ClientTag;
const Context = @import("context.zig").Context;
const Headers = @import("../../http/headers.zig").Headers;
const LoopContext = @import("../../proxy/event_loop_context.zig").LoopContext;
const PeerState = @import("../../proxy/peer_requests.zig").State;
const Reason = @import("../../http/caching/types.zig").Reason;
const Route = @import("../../rules/fetch_settings.zig").Route;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteOptions = @import("../../site_options.zig").SiteOptions;

pub const Input = struct {
    context: *Context,
    /// The ID of the cache miss, which is unique among all threads. Messages to Python include it.
    id: u64,
    /// An allocator for data that is needed until the miss ends. All of it is freed together then.
    arena: std.heap.ArenaAllocator,
    /// The message that has started this miss. It has the client's request, address and cache key.
    event: *request_events.Blob,
    /// `snapshot` has the parsed request, with the site configuration that applied when it arrived.
    /// `request` is that request as the cache and the origin see it, and is undefined until
    /// `origin_request.prepare` has run. Both point into `event`.
    snapshot: *request_events.Snapshot,
    request: CacheRequest = undefined,
    is_background: bool,
    /// The length of the request body, if all of it arrived before an origin was contacted.
    buffered_body_bytes: ?u64 = null,
    /// Whether the request has come through this node before, as its CDN-Loop header shows. The
    /// earlier request waits for this one, so this one must not wait for its cache lock.
    has_passed_before: bool = false,
    /// Whether the background checks or the requesting peer know that the site publishes the URL.
    is_published: bool = false,
    /// Whether the request is for an image that the site resizes or converts to another format.
    is_image: bool = false,
    /// How often the request has started over because a large file, which is cached in slices,
    /// changed at the origin before the response began.
    restart_count: u8 = 0,
    /// If the client is another node: the values from its peer protocol header, such as the
    /// operation that it requests and the purges that it knows of.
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
        return event.data[event.key_offset..][0..event.key_length];
    }

    /// Return the ID of the site whose rules and origins this miss uses. It comes from the
    /// configuration with which the request began, so a reload does not change it.
    pub fn owner(self: *const Input) u32 {
        return self.snapshot.table.findHost(self.snapshot.request.authority.slice()).owner;
    }

    /// Return `bytes` in memory that stays valid until the miss ends. They are copied only if they
    /// are in the thread's temporary buffer, which is reused as soon as the miss waits. Bytes in
    /// any other memory are returned as they are, and must already live that long.
    pub fn keep(self: *Input, bytes: []const u8) error{OutOfMemory}![]const u8 {
        const is_in_scratch =
            @intFromPtr(bytes.ptr) -% @intFromPtr(self.context.scratch_buffer.ptr) < scratch_bytes;
        return if (is_in_scratch) try self.arena.allocator().dupe(u8, bytes) else bytes;
    }

    /// Copy a list of strings into memory that stays valid until the miss ends. Lists of header
    /// names often point into a response, a cached object or another miss, which may be freed
    /// first.
    pub fn keepAll(self: *Input, texts: []const []const u8) error{OutOfMemory}![]const []const u8 {
        const memory = self.arena.allocator();
        const kept = try memory.alloc([]const u8, texts.len);
        for (texts, kept) |text, *copy| copy.* = try memory.dupe(u8, text);
        return kept;
    }

    pub fn route(self: *const Input) Route {
        return self.snapshot.settings.routes[request_rules.routeIndex(self.snapshot.decision)];
    }

    pub fn clientHeaders(self: *const Input, scratch: *Scratch) Scratch.Error!Headers {
        const head = &self.snapshot.request.head;
        const lines = try scratch.alloc(http_headers.Header, head.headers.len);
        for (head.headers, lines) |header, *line| {
            line.* = .{ .name = header.name(head.bytes), .value = header.value(head.bytes) };
        }
        return .{ .lines = lines };
    }

    pub fn clientAddress(self: *const Input, scratch: *Scratch) Scratch.Error![]const u8 {
        const event = &self.event.event;
        return sys.writeAddress(
            event.client_family,
            &event.client_address,
            (try scratch.alloc(u8, sys.address_text_bytes))[0..sys.address_text_bytes],
        );
    }

    /// Return a short hash of the client's address, with which the eviction policy counts one
    /// client's repeated hits only once. Unlike `Exchange.clientTag`, this also works after the
    /// client has left.
    pub fn clientTag(self: *const Input) ClientTag {
        const event = &self.event.event;
        const address: Address = .{ .family = event.client_family, .bytes = event.client_address };
        return if (self.isForPeer()) .unknown else .of(address.hash(self.loop().slab));
    }

    /// Return the settings of the request's site, as they were when the request arrived.
    pub fn options(self: *const Input) *const SiteOptions {
        return &self.snapshot.settings.policy.options;
    }

    /// Whether no client is behind this request, because it is a background request of this node or
    /// of a peer. This is unrelated to whether a client is logged in.
    pub fn isAnonymous(self: *const Input) bool {
        return self.is_background or self.from_peer.is_background;
    }

    /// Return the client address to forward to the origin, as in X-Forwarded-For. A background
    /// request has a fixed placeholder address, so that its response cannot depend on any client.
    pub fn forwardedAddress(self: *const Input, scratch: *Scratch) Scratch.Error![]const u8 {
        if (!self.is_background or self.isFrom(anonymity.check_address)) {
            return self.clientAddress(scratch);
        }
        return anonymity.address;
    }

    /// Whether the origin gets one of the node's placeholder addresses as the client address, as it
    /// does for background requests, instead of the address of a real client.
    pub fn hasNodeAddress(self: *const Input) bool {
        if (!self.from_peer.is_background) return self.is_background;
        return self.isFrom(anonymity.address) or self.isFrom(anonymity.check_address);
    }

    fn isFrom(self: *const Input, text: []const u8) bool {
        const event, const address = .{ &self.event.event, Address.parse(text).? };
        return event.client_family == address.family and
            std.mem.eql(u8, &event.client_address, &address.bytes);
    }

    /// Return the names of the request headers and cookies that have kept a response out of the
    /// cache for this `reason`, for logs and reports. The list starts with `unkeyed`, the headers
    /// that may affect the response but are not in the cache key.
    pub fn findCauses(self: *const Input, reason: Reason, unkeyed: []const []const u8) Causes {
        var causes = Causes{};
        for (unkeyed) |name| causes.add(.header, name);
        const snapshot = self.snapshot;
        causes.addForReason(snapshot.site, snapshot.decision, self.request.message.headers, reason);
        return causes;
    }

    /// Copy the headers of `request` from the thread's temporary memory into that of the miss. Call
    /// this before the miss waits: the temporary memory is then reused, but the headers are needed
    /// again to evaluate the response.
    pub fn keepRequest(self: *Input) error{OutOfMemory}!void {
        const request = &self.request;
        const lines = try self.arena.allocator().dupe(
            http_headers.Header,
            request.message.headers.lines,
        );
        for (lines) |*line| {
            line.* = .{ .name = try self.keep(line.name), .value = try self.keep(line.value) };
        }
        request.message.headers.lines = lines;
        request.unkeyed = try self.keepAll(request.unkeyed);
        request.all_cookies = try self.keep(request.all_cookies);
    }
};
