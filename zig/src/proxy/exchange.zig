//! Protocol-independent state of one request and its response.
//!
//! An exchange tracks the request body, the response body source and the access record. I/O,
//! framing and timeouts belong to its `Link`. An HTTP/1.1 connection reuses one exchange for all
//! its requests; HTTP/2 and HTTP/3 use one per stream.

const std = @import("std");
const Atomic = std.atomic.Value;
const body_decoder = @import("../http/body_decoder.zig");
const remote_address = @import("../net/remote_address.zig");
const exchange_state = @import("exchange_state.zig");
const rule_table = @import("../rules/rule_table.zig");
const peer_requests = @import("peer_requests.zig");
const Account = @import("event_loop_context.zig").Account;
const Attribution = @import("event_loop_context.zig").Attribution;
const ClientTag = @import("../eviction/usage.zig").ClientTag;
const CookielessKind = @import("../rules/access/cookieless.zig").Kind;
const Decision = rule_table.Decision;
const Blob = @import("request_events.zig").Blob;
const Command = @import("../shared/python_command.zig").Command;
const Link = @import("../net/transport_interface.zig").Link;
const PagePolicies = @import("../rules/peer_redirect_safety.zig").PagePolicies;
const Pipe = @import("../net/tunnel_state.zig").Pipe;
const Slot = @import("../shared/limits/in_flight_request_limit.zig").Slot;
const Source = @import("body_source.zig").Source;
const Table = @import("../rules/site_table.zig").Table;

/// Maximum BODY events of one request that a miss or Python may hold at a time.
pub const bodies_out_max = 8;
/// How far a client may send a body ahead of the origin.
pub const body_window_bytes = 128 << 10;

/// State shared with Python's thread. It keeps its address and meaning when the exchange is reused.
const Seen = struct {
    /// Handle of the request that Python may act on, or 0. This is how Python detects a disconnect.
    current: Atomic(u64) = .init(0),
    /// BODY events that have not been freed.
    bodies_out: Atomic(u32) = .init(0),
    /// The last request that Python responded to. Only Python's thread writes this.
    responded_request: u64 = 0,
};

pub const Exchange = struct {
    seen: Seen = .{},

    // Only the owning thread accesses the remaining members.
    /// Index in the thread's table. The thread, index and generation form the request handle.
    index: u32 = 0,
    generation: u32 = 0,
    /// The current or most recent socket or stream.
    link: *Link = undefined,
    peer: *remote_address.Peer = undefined,

    state: exchange_state.State = .free,
    body_flow: exchange_state.BodyFlow = .flowing,
    disposition: exchange_state.Disposition = .next_request,
    is_head_method: bool = false,
    minor_version: u8 = 1,
    /// The peer, or the client named by a trusted proxy; see client_identity.zig.
    client: remote_address.Client = .{},
    is_relayed: bool = false,
    /// Whether the request shows a sign of any proxy, trusted or not.
    may_be_proxied: bool = false,
    /// Whether the request was for `localhost`, and has got a public URL; see local_alias.zig.
    has_local_alias: bool = false,
    /// Set if the client has no pass for a challenge, and may get only this kind of response.
    cookieless: ?CookielessKind = null,
    /// Set if the policies of this site's pages decide about peer redirects.
    page_policy: ?*PagePolicies.Entry = null,
    /// Whether a browser displays the response as a page. Valid only if `page_policy` is set.
    is_navigation: bool = false,
    from_peer: peer_requests.State = .{},
    attribution: Attribution = .{},
    decoder: body_decoder.Decoder = .{},
    credit: u64 = 0,
    /// Estimated memory of `request` in Python, which is charged to the connection.
    python_bytes: u32 = 0,
    /// Body bytes passed on so far for `request`.
    request_body_bytes: u64 = 0,
    /// What the end of an HTTP/1.1 client's input means for `request`.
    on_half_close: enum {
        /// A complete request is served, and an incomplete one is aborted.
        serve,
        /// An incomplete request is aborted only after its reader has what the client did send.
        read_body,
        /// The client has left a live stream, which may have no next send to reveal that.
        abort,
    } = .serve,
    /// The rules that edit the response head or limit the body, or null. It is the thread's own
    /// decision, unless `decision_table` is set; then it is a copy that keeps that table alive.
    decision: ?*const Decision = null,
    decision_table: ?*Table = null,
    source: Source = .{},
    /// While set, only downstream/tunnel.zig may use the exchange and its link.
    tunnel: ?*Pipe = null,
    /// The request handle while Python or a miss has the request; otherwise 0.
    request: u64 = 0,
    /// The last event of `request`. It is allocated in advance, so that ending cannot fail.
    closed_event: ?*Blob = null,
    /// Whether events stay on this thread for `miss`, instead of going to Python.
    has_local_events: bool = false,
    miss: ?*anyopaque = null,
    slot: Slot = .{},
    account: Account = .{},
    /// Links in the table's free list, or in the list of a fill's waiters.
    next: ?*Exchange = null,
    previous: ?*Exchange = null,
    is_parked: bool = false,

    /// Attach a free exchange to a socket or stream.
    pub fn open(self: *Exchange, link: *Link, peer: *remote_address.Peer) void {
        self.link = link;
        self.peer = peer;
        self.client = peer.client;
        self.move(.open);
    }

    /// Reset the exchange for reuse.
    pub fn clear(self: *Exchange) void {
        const Field = std.meta.FieldEnum(Exchange);
        inline for (@typeInfo(Exchange).@"struct".field_names) |name| switch (@field(Field, name)) {
            .seen, .index, .generation, .link, .peer => {},
            else => @field(self, name) = @field(Exchange{}, name),
        };
    }

    pub fn move(self: *Exchange, event: exchange_state.Event) void {
        self.state = exchange_state.after(self.state, event) orelse {
            self.link.is_broken = true;
            return;
        };
    }

    /// Start a response body that consists of one write, and take ownership of that.
    pub fn respondWith(self: *Exchange, write: *Command) void {
        self.move(.respond);
        self.source = .{ .kind = .stream, .declared_length = write.length };
        if (!self.source.enqueue(write) or !self.source.finish()) self.link.is_broken = true;
    }

    /// Return the attribution and reset it, because the next request may be rejected before its
    /// site is known.
    pub fn takeAttribution(self: *Exchange) Attribution {
        defer self.attribution = .{};
        return self.attribution;
    }

    /// Keep `decision` for a response in a later event loop iteration, until `releaseDecision`.
    pub fn retainDecision(self: *Exchange, table: *const Table) error{OutOfMemory}!void {
        self.decision = try (self.decision orelse return).createCopy(self.link.memory);
        self.decision_table = table.retain();
    }

    pub fn releaseDecision(self: *Exchange) void {
        if (self.decision_table) |table| {
            self.decision.?.destroyCopy();
            table.release();
        }
        self.decision = null;
        self.decision_table = null;
    }

    /// Forget `decision` unless it is retained, because the thread's next request overwrites it.
    pub fn forgetBorrowedDecision(self: *Exchange) void {
        if (self.decision_table == null) self.decision = null;
    }

    /// Whether `count` more bytes of a body of undeclared length would exceed the site's limit.
    pub fn exceedsBodyLimit(self: *const Exchange, count: usize) bool {
        const limit = (self.decision orelse return false).body_limit orelse return false;
        return self.request_body_bytes + count > limit.bytes_max;
    }

    /// Whether the request has come over the client's own HTTP/2 or HTTP/3 connection. A proxy
    /// that adds no header looks like any other HTTP/1.1 client.
    pub fn isKnownDirect(self: *const Exchange) bool {
        return self.peer.protocol != .http1 and !self.may_be_proxied;
    }

    /// Whether a challenge keeps a response with a body and these header lines from the client.
    pub fn withholdsBody(self: *const Exchange, lines: []const u8) bool {
        return !(self.cookieless orelse return false).permitsBody(lines);
    }

    pub fn isOpen(self: *const Exchange) bool {
        return self.state != .free;
    }

    pub fn isResponding(self: *const Exchange) bool {
        return self.state == .responding or self.state == .responding_early;
    }

    /// Whether more body bytes are expected for a dispatched request.
    pub fn isBodyOpen(self: *const Exchange) bool {
        return !self.decoder.isDone() and
            (self.state == .dispatched or self.state == .responding_early);
    }

    /// Whether a miss or Python is waiting for body bytes from the client.
    pub fn isBodyWanted(self: *const Exchange) bool {
        return self.isBodyOpen() and
            self.credit > 0 and
            self.seen.bodies_out.load(.monotonic) < bodies_out_max;
    }

    /// Whether a body of unknown length uses chunked encoding (HTTP/1.1 only).
    pub fn usesChunkedEncoding(self: *const Exchange) bool {
        return self.minor_version == 1 and self.link.carrier == .socket;
    }

    /// Whether a response body is in progress that only the end of the connection delimits.
    pub fn isSendingUntilClose(self: *const Exchange) bool {
        return self.isResponding() and
            self.tunnel == null and
            !self.source.is_chunked and
            self.source.hasUnknownLength();
    }

    /// Close the connection after this response, with a lingering close unless the client requested
    /// it.
    pub fn closeAfter(self: *Exchange) void {
        if (!self.disposition.isEnd()) self.disposition = .linger;
    }

    /// Identify the client for the eviction policy. A peer stands for many clients.
    pub inline fn clientTag(self: *const Exchange) ClientTag {
        return if (self.peer.is_node) .unknown else .of(self.client.hash);
    }
};
