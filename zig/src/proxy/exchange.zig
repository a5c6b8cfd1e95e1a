//! One request and its answer, whatever carries them.
//!
//! Owns: the record: where both are, how much of the request's body is read, where the answer's body comes from, what
//! will be told of it. Never: descriptors, frames, deadlines; bytes come and go by its link. An HTTP/1.1 socket has one
//! exchange for all its requests, a session one for each stream.

const std = @import("std");
const Atomic = std.atomic.Value;
const body = @import("../http/body.zig");
const peer_of = @import("../net/remote_address.zig");
const state_of = @import("exchange_state.zig");
const Account = @import("loop_context.zig").Account;
const Link = @import("../net/link.zig").Link;
const Pipe = @import("../net/tunnel_state.zig").Pipe;
const Place = @import("../shared/request_quota.zig").Place;
const Source = @import("body_source.zig").Source;

/// BODY events of one request that Python may hold; more are made when some came back.
pub const bodies_out_max = 8;

/// What Python's thread reads and writes. It outlives requests and clients, in its place and with its meaning.
const Seen = struct {
    /// The request that Python may act on; 0: none. By it Python learns that the client left.
    current: Atomic(u64) = .init(0),
    /// BODY events that Python has not given back.
    bodies_out: Atomic(u32) = .init(0),
    /// Written by Python's thread only: the request it answered last.
    answered_request: u64 = 0,
};

pub const Exchange = struct {
    seen: Seen = .{},

    // Everything below belongs to the exchange's thread.
    /// In its table; with the thread and the generation, the name of a request.
    index: u32 = 0,
    generation: u32 = 0,
    /// Of the socket or stream that carries it, or did so last.
    link: *Link = undefined,
    peer: *peer_of.Peer = undefined,

    state: state_of.State = .free,
    upload: state_of.Upload = .flowing,
    sequel: state_of.Sequel = .next_request,
    is_head_method: bool = false,
    minor_version: u8 = 1,
    /// Who asks: the peer, or whom a trusted proxy names for this request. See client_identity.zig.
    client: peer_of.Client = .{},
    is_relayed: bool = false,
    /// Where its request counts: shared/site_counts.zig.
    row: u16 = 0,
    decoder: body.Decoder = .{},
    credit: u64 = 0,
    /// Sizes of the head and of the body so far that were passed on for `request`; for the buffer budget.
    head_bytes: u32 = 0,
    uploaded_bytes: u64 = 0,
    source: Source = .{},
    /// While it is there, the exchange and its carrier belong to downstream/tunnel.zig alone.
    tunnel: ?*Pipe = null,
    /// Its name while Python has it; else 0.
    request: u64 = 0,
    /// Its events stay on its thread, where `errand` takes them; without one they go on to Python from there.
    is_own: bool = false,
    errand: ?*anyopaque = null,
    place: Place = .{},
    account: Account = .{},
    /// Free list of the table, or the follower list of a filling object.
    next: ?*Exchange = null,
    previous: ?*Exchange = null,
    is_following: bool = false,

    /// A record of the table gets its carrier.
    pub fn open(self: *Exchange, link: *Link, peer: *peer_of.Peer) void {
        self.link = link;
        self.peer = peer;
        self.client = peer.client;
        self.move(.open);
    }

    /// For the next client.
    pub fn clear(self: *Exchange) void {
        const Field = std.meta.FieldEnum(Exchange);
        inline for (@typeInfo(Exchange).@"struct".field_names) |name| switch (@field(Field, name)) {
            .seen, .index, .generation, .link, .peer => {},
            else => @field(self, name) = @field(Exchange{}, name),
        };
    }

    pub fn move(self: *Exchange, event: state_of.Event) void {
        self.state = state_of.after(self.state, event) orelse {
            self.link.is_broken = true;
            return;
        };
    }

    /// At the end of an answer: the next request may be refused before its site is known.
    pub fn takeRow(self: *Exchange) u16 {
        defer self.row = 0;
        return self.row;
    }

    pub fn isOpen(self: *const Exchange) bool {
        return self.state != .free;
    }

    pub fn isAnswering(self: *const Exchange) bool {
        return self.state == .answering or self.state == .answering_early;
    }

    /// Whether the rest of a body is still to come for a request that Python has.
    pub fn isBodyOpen(self: *const Exchange) bool {
        return !self.decoder.isDone() and (self.state == .handed_over or self.state == .answering_early);
    }

    /// Whether Python waits for bytes that the client has not sent.
    pub fn isBodyWanted(self: *const Exchange) bool {
        return self.isBodyOpen() and self.credit > 0 and self.seen.bodies_out.load(.monotonic) < bodies_out_max;
    }

    /// Whether a body of unknown length is sent in chunks: later protocols have frames.
    pub fn speaksChunks(self: *const Exchange) bool {
        return self.minor_version == 1 and self.link.carrier == .socket;
    }

    /// Whether a response body is in progress that only the end of the connection delimits.
    pub fn isSendingUntilClose(self: *const Exchange) bool {
        return self.isAnswering() and self.tunnel == null and !self.source.is_chunked and self.source.hasUnknownLength();
    }

    /// This answer is the last one because of us, unless the client has asked for the end itself.
    pub fn closeAfter(self: *Exchange) void {
        if (!self.sequel.isEnd()) self.sequel = .linger;
    }
};
