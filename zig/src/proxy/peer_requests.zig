//! The differences between a peer's request and a client's, on the way in and out.
//!
//! The sender has already applied rate limits, logs the request and adds the site's delivery
//! headers, so none of that happens here. fetch/peers/serving.zig continues for requests that miss.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const char_scan = @import("../http/char_scan.zig");
const peer_protocol = @import("../http/peer_protocol.zig");
const date_rebase = @import("../http/proxying/date_rebase.zig");
const peer_redirect = @import("../rules/peer_redirect.zig");
const range = @import("../http/caching/range.zig");
const head_writer = @import("head_writer.zig");
const synthetic = @import("synthetic.zig");
const Address = @import("../net/remote_address.zig").Address;
const Exchange = @import("exchange.zig").Exchange;
const FetchSettings = @import("../rules/fetch_settings.zig").FetchSettings;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Object = @import("../arena/object_layout.zig").Object;
const Request = @import("../http/request_semantics.zig").Request;
const SliceLayout = @import("../slab/slice_layout.zig").Layout;

const flag_soft_purged = @import("../arena/object_layout.zig").flag_soft_purged;

const base64 = std.base64.standard.Encoder;

/// The status of a declined request, as for `only-if-cached` (RFC 9111 section 5.2.1.7).
pub const declined_status = 504;
/// The `Attribution.row` of a peer's request, which belongs in no statistics about clients.
pub const row = std.math.maxInt(u16);
/// An object with more bytes of headers and metadata is sent as a plain response.
const entry_head_bytes_max = 32768;
/// The stored time of a request can be this much too late, because its duration is rounded down.
const round_margin_s = 1;

/// The state of an exchange on the peer port.
pub const State = struct {
    /// Null for a client's request.
    operation: ?peer_protocol.Operation = null,
    result: peer_protocol.Result = .declined,
    /// Whether the sender has made the request for the cache, and not for one client.
    is_background: bool = false,
    /// See `peer_protocol.Request`.
    is_published: bool = false,
    /// Whether the request has been declined while its fetch was connecting.
    is_withdrawn: bool = false,
    /// Set if the response to a background request is uncacheable, which marks no key hit-for-miss.
    is_uncacheable: bool = false,
    /// See `peer_protocol.Request`.
    position: u64 = 0,
    /// Whether the cache must not be used yet, because it may have a response that the sender has
    /// purged.
    lags_on_purges: bool = false,
    /// Whether no entry may be sent, because the client must get other headers than the stored
    /// ones, or the body has not been stored.
    is_for_one_client: bool = false,
    /// Whether the response states this node's public URL, so that the sender may redirect to it.
    offers_redirect: bool = false,
    /// For a site, the key with which the sender signs that redirect.
    redirect_grant: ?peer_redirect.Grant = null,
    node: u16 = 0,
    digest: u64 = 0,
    /// See `protocol.Request`.
    write_age_s: ?u32 = null,
    etag_hash: u32 = 0,
    /// When the sender's revalidation round began, by this node's wall clock, or 0 if it has none.
    round_began_s: u32 = 0,

    /// Whether only fetch/lookup.zig can decide if a cached response is recent enough for the
    /// sender.
    pub fn mayBeOutdated(self: *const State) bool {
        return self.lags_on_purges or self.write_age_s != null or self.round_began_s != 0;
    }

    /// Whether the origin may have last confirmed an object before the sender's revalidation round.
    /// A 304 can update the object's `born` time without its `request_time_s`.
    pub fn predatesRound(self: *const State, object: *const Object, request_time_s: u64) bool {
        return self.round_began_s != 0 and
            @max(request_time_s, object.born()) <= self.round_began_s + round_margin_s;
    }

    /// Return the rules that do not apply; see `Tag` in neuro/edge/sites/compiler.py. The sender
    /// has admitted the client, and a cacheable request matched no client-specific rule there.
    pub fn skippedTags(self: *const State) u8 {
        const access, const client_specific = .{ 1, 2 };
        return if ((self.operation orelse return 0) == .relay) access else access | client_specific;
    }

    /// Whether the request may be served from the cache under this key and these settings.
    pub fn mayHit(self: *const State, settings: ?*const FetchSettings, key: []const u8) bool {
        if ((self.operation orelse return true) == .object) return true;
        const current = settings orelse return false;
        return self.digest == peer_protocol.digest(current.peer_digest, key);
    }
};

/// Take the client's identity from the peer header. Returns false if the request has been rejected.
pub fn admit(loop: *LoopContext, exchange: *Exchange, request: *Request) bool {
    exchange.from_peer = .{};
    exchange.attribution = .{ .row = row };
    const header = readHeader(exchange, request) orelse return reject(loop, exchange);
    const client_address = Address.parse(header.client_address) orelse {
        return reject(loop, exchange);
    };
    exchange.client = .at(client_address, loop.slab);
    exchange.is_relayed = header.is_relayed;
    request.scheme = header.scheme;
    request.is_object_api = header.operation == .object or header.operation == .control;
    exchange.from_peer = .{
        .operation = header.operation,
        .is_background = header.background == 1,
        .is_published = header.published == 1,
        .position = header.position,
        .lags_on_purges = !request.is_object_api and
            header.position > loop.shared.cluster.applied_position.load(.seq_cst),
        .offers_redirect = loop.cluster.accepts_redirects and !loop.is_draining and
            peer_redirect.isOffered(loop.sites, loop.cluster.public_url, request),
        .node = header.node,
        .digest = header.digest,
        .result = if (request.is_object_api) .plain else .declined,
    };
    exchange.from_peer.write_age_s, exchange.from_peer.etag_hash = .{
        header.write_age_s,
        header.etag_hash orelse 0,
    };
    if (header.round_age_ms) |age_ms| {
        const began_ms = (loop.wallUs() / std.time.us_per_ms) -| age_ms;
        const lead_s = loop.shared.cluster.clock_lead_s.load(.monotonic);
        exchange.from_peer.round_began_s = @intCast(began_ms / std.time.ms_per_s + lead_s);
    }
    if (exchange.from_peer.offers_redirect and !request.is_object_api) {
        const keys = &loop.shared.challenge_keys;
        exchange.from_peer.redirect_grant = .issue(keys, request, loop.wall_s);
    }
    return true;
}

fn readHeader(exchange: *const Exchange, request: *const Request) ?peer_protocol.Request {
    const head = &request.head;
    const header = for (head.headers) |line| {
        if (char_scan.equalsIgnoringCase(line.name(head.bytes), peer_protocol.lowercase_name)) {
            break peer_protocol.parse(peer_protocol.Request, line.value(head.bytes)) orelse {
                return null;
            };
        }
    } else return null;
    if (header.node == 0 or (exchange.peer.node != 0 and exchange.peer.node != header.node)) {
        return null;
    }
    if (header.operation == .control and std.mem.eql(u8, head.method, "POST")) return header;
    const is_read = request.method == .get or
        (request.method == .head and header.operation == .object);
    if (header.operation == .relay or (is_read and !request.hasBody() and !request.is_upgrade)) {
        return header;
    }
    return null;
}

fn reject(loop: *LoopContext, exchange: *Exchange) bool {
    synthetic.reject(loop, exchange, 400);
    return false;
}

/// Write the peer header of a response other than an entry. It is the last header with its name, so
/// an origin cannot forge it.
pub fn writeResult(
    loop: *const LoopContext,
    exchange: *const Exchange,
    writer: *head_writer.Writer,
) void {
    const state = &exchange.from_peer;
    if (state.operation != .control) {
        const is_declined = state.result == .declined;
        loop.shared.cluster.count(if (is_declined) .received_miss else .received_plain, 1);
    }
    writer.text(peer_protocol.header_name ++ ": ");
    writer.text(@tagName(state.result));
    if (state.operation == .object) writeOffer(loop, state, writer);
    writer.text("\r\n");
}

/// Write the last words of the peer header; see `peer_protocol.findOffer`.
fn writeOffer(loop: *const LoopContext, state: *const State, writer: *head_writer.Writer) void {
    if (!state.offers_redirect) return;
    writer.text(" ");
    writer.text(loop.cluster.public_url);
    const grant = state.redirect_grant orelse return;
    writer.text(" ");
    writer.text(&grant.toText());
}

/// If a peer can store a copy of the object or of a range of it, write the response head that
/// allows it, and return true. `status` and `body` are those of the response.
pub fn writeEntryHead(
    loop: *LoopContext,
    exchange: *Exchange,
    object: *Object,
    status: u16,
    body: range.Span,
    is_chunked: bool,
) bool {
    const operation = exchange.from_peer.operation orelse return false;
    exchange.from_peer.result = .plain;
    const headers = object.headers();
    const head_bytes = headers.len + base64.calcSize(object.meta().len);
    const length = body.length;
    const is_copyable = object.born() != 0 and
        if (status == 206) object.status() == 200 else status == object.status();
    if (!operation.wantsEntry() or
        exchange.from_peer.is_for_one_client or
        !is_copyable or
        head_bytes > entry_head_bytes_max)
    {
        return false;
    }

    const layout = SliceLayout.of(object);
    // A range that covers a complete object is sent as that object, with its checksum.
    const is_whole = layout == null and (status != 206 or length == object.bodyLength());
    const is_range = status == 206 and !is_whole;
    const is_complete = object.state() == .live;
    var writer = head_writer.Writer{
        .buffer = loop.reserve(exchange.link, head_bytes + head_writer.overhead_bytes_max),
    };
    writer.statusLine(if (is_range) 206 else object.status());
    if (is_chunked) writer.text("Transfer-Encoding: chunked\r\n");
    if (length != abi_types.length_unknown and status != 204) writer.contentLength(length);
    if (is_range) {
        const total_bytes = if (layout) |sliced| sliced.total_bytes else object.bodyLength();
        writer.contentRange(body.offset, body.end() - 1, total_bytes);
    }
    const start = writer.length;
    if (is_range) {
        writer.headersExcept(headers, range.omitted_from_partial);
    } else {
        writer.text(headers);
    }
    if (is_complete and object.bodyLength() > date_rebase.moved_body_bytes) {
        date_rebase.move(writer.buffer[start..writer.length], object.born(), object.born());
    }
    writeEntryHeader(loop, &writer, object, is_complete and is_whole);
    writeOffer(loop, &exchange.from_peer, &writer);
    writer.text("\r\n");
    writer.endHead(exchange.disposition);
    loop.commit(writer.length);
    loop.shared.cluster.count(.received_entry, 1);
    if (length != abi_types.length_unknown) {
        loop.shared.cluster.count(.received_entry_bytes, length);
    }
    return true;
}

fn writeEntryHeader(
    loop: *const LoopContext,
    writer: *head_writer.Writer,
    object: *Object,
    has_checksum: bool,
) void {
    writer.text(peer_protocol.header_name ++ ": entry");
    var words = std.Io.Writer.fixed(writer.buffer[writer.length..]);
    peer_protocol.write(peer_protocol.Entry{
        .now_s = std.math.lossyCast(u32, loop.wall_s),
        .born_s = object.born(),
        .expires_s = object.expires(),
        .stale_while_revalidate_s = object.staleWhileRevalidate(),
        .stale_if_error_s = object.staleIfError(),
        // The sender would otherwise take an outdated copy for a mistake, and discard it.
        .flags = object.flags() | if (loop.isOutdated(object)) flag_soft_purged else 0,
        .checksum = if (has_checksum) object.body_crc32c else null,
        .metadata = "", // Encoded in place below.
    }, &words) catch unreachable;
    writer.length += words.end;
    writer.length += base64.encode(writer.buffer[writer.length..], object.meta()).len;
}
