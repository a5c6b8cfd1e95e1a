//! Every message that a fetch sends to Python, and the replies to those that are queries.
//!
//! `make generate` turns each member of `Message` into a typed topic in neuro/abi/topics.py, for
//! which a feature registers its handler. python.zig sends the messages.

const std = @import("std");
const encoding = @import("../../encoding.zig");
const staleness_budget = @import("../../shared/staleness/staleness_budget.zig");
const Account = @import("../../shared/staleness/staleness_ledger.zig").Account;
const NodeId = @import("../../shared/cluster.zig").NodeId;
const Reference = @import("../../proxy/prediction/browser_prefetch.zig").Reference;

/// The payload of a REPORT event, which also has a copy of the request that the message is about.
pub const Envelope = struct {
    /// Identifies the request in all of its messages.
    miss_id: u64,
    /// Identifies the reply, or is 0 if the engine does not wait for one.
    query_id: u64,
    message: Message,
};

pub const Message = union(enum) {
    /// Query: open the request's site, and publish its fetch settings.
    open_site,
    /// A proxy that is not trusted has sent X-Forwarded-Proto.
    untrusted_proxy,
    /// Query: queue the request for a connection to its origin.
    slot_acquire: SlotRequest,
    /// The request no longer needs its origin connection, or its place in the queue.
    slot_release,

    /// A sample of the responses from origins.
    fetch: OriginFetch,
    /// A sample of the responses that a miss has taken from the cache, a rule or a peer.
    response: LocalResponse,
    fetch_failed: FetchFailure,
    /// A miss has failed, usually because its headers do not fit into the working memory.
    step_failed,
    /// A body does not match the digest that its origin has stated, with this algorithm.
    digest_mismatch: []const u8,
    /// The response for a file that is cached in slices was aborted, for this reason.
    slices_interrupted: []const u8,
    span: FinishedSpan,
    download: DownloadPart,

    /// Query: look up the request's key in the cluster's directory of cached objects.
    directory,
    peer_response: PeerResponse,
    peer_failed: PeerFailure,

    /// A write request has invalidated this URL, which the other nodes must purge too.
    invalidate: []const u8,
    /// A write request has changed responses of its site that `invalidate` does not name.
    invalidation_incomplete: IncompleteCause,
    /// Query: reply once the invalidations of a write request cannot be lost with this process.
    write_completed,
    /// An invalidation could not be written to disk, for this reason.
    invalidation_failed: []const u8,
    /// Query: purge the paths in this value of the response's X-Cache-Invalidate header.
    announced_paths: []const u8,

    staleness: FetchReport,
    /// A logged-in user has probably edited the site.
    hint,
    /// A logged-in user has opened a page.
    opened: PageView,
    /// An anonymous client has viewed a public page that is not cached yet.
    first_view: PageView,
    /// A browser's prefetch of a page in the sitemap was declined, and its click may follow.
    hover: PageView,
    /// The origin has removed a cached file, to which cached pages may still refer.
    file_removed,
    /// Query: choose the pages that a browser should prefetch from a page.
    speculation_rules: RulesRequest,

    advice_sample: AdviceSample,
    origin_cookie: OriginCookie,

    /// Query: convert an image.
    image: ImageQuery,
    /// The engine has served an original image without a query, for this reason.
    image_skipped: ImageResult,
};

/// The type of the reply to each query that has one. Python may also reply without a value.
pub const replies = struct {
    pub const slot_acquire = SlotGrant;
    pub const directory = Listing;
    pub const speculation_rules = RuleFile;
    pub const image = ImageResult;
};

/// Decode Python's reply to a query. Returns null after a timeout, and for a reply without a value.
/// The result points into `reply` and into `memory`, which must be an arena.
pub fn readReply(
    comptime topic: std.meta.Tag(Message),
    reply: ?[]const u8,
    memory: std.mem.Allocator,
) ?@field(replies, @tagName(topic)) {
    const Reply = @field(replies, @tagName(topic));
    return encoding.decode(Reply, reply orelse return null, memory) catch null;
}

// ---------------------------------------------------------------- origins

/// A request that waits for a connection to an origin whose connections are scarce.
pub const SlotRequest = struct {
    /// The address of the engine's `Origin`, which Python knows as its `number`.
    origin: usize,
    /// Whether no client waits for the response, so that the request is queued behind those of
    /// clients.
    is_background: bool,
};

/// Python's reply to a request that is queued for an origin connection: `go` if it may now use one,
/// or `busy` if it is rejected because the origin is overloaded.
pub const SlotGrant = enum { go, busy };

/// One origin request and what became of its response, for statistics and `ctl explain`.
pub const OriginFetch = struct {
    /// The address of the engine's `Origin`, which Python knows as its `number`.
    origin: usize,
    /// The number of fetches that this one represents, because only a sample is reported.
    weight: u32,
    first_byte_us: u64,
    origin_status: u16,
    /// The status and the NC_OUTCOME_* of the response to the client.
    status: u16,
    outcome: u8,
    is_stored: bool,
    is_background: bool,
    /// The reason codes for why the request was not a cache hit, and for why the response was or
    /// was not stored.
    forward_reason: []const u8,
    storage_reason: []const u8,
    header_lines: []const u8,
    /// The request headers and cookies that have prevented caching; see
    /// rules/origin/miss_causes.zig.
    request_causes: []const u8,
};

/// The status, the NC_OUTCOME_* and the reason code of a response to a client.
pub const LocalResponse = struct { status: u16, outcome: u8, reason: []const u8 };

/// An origin request that has yielded no usable response.
pub const FetchFailure = struct {
    /// The number of failures that this one represents, because only a sample is reported.
    weight: u32,
    /// The address of the engine's `OriginSet`, and the position of the failed origin in it.
    origin_set: usize,
    member_index: usize,
    /// The status of the origin's error if a stale response was served in its place, or else 0.
    status: u16,
    reason: []const u8,
};

/// A span of a traced request, for export to OpenTelemetry. The IDs are hexadecimal.
pub const FinishedSpan = struct {
    trace_id: []const u8,
    parent_id: []const u8,
    id: []const u8,
    started_us: u64,
    ended_us: u64,
    detail: SpanDetail,
};

/// What a span of a traced request has measured, with the result of that step.
pub const SpanDetail = union(enum) {
    request: LocalResponse,
    /// A request to an origin or a peer. It has either a status or an error code.
    upstream: struct { origin: usize, status: u16 = 0, error_code: []const u8 = "" },
    /// Writing the response to the cache, and whether that has succeeded.
    store: bool,
};

/// A part of the response to a background fetch that Python has requested. The first part has the
/// header lines, and the others have the body.
pub const DownloadPart = struct { fetch_id: u64, bytes: []const u8 };

// ---------------------------------------------------------------- peers

/// What the cluster's directory of cached objects knows about one key: which nodes have a copy, and
/// its size, expiry and hash. neuro/edge/peers/service.py sends it.
pub const Listing = struct {
    /// The peers that have a fresh copy.
    holders: []const NodeId = &.{},
    size_bytes: u64 = 0,
    expires_s: u64 = 0,
    sha256: []const u8 = "",
};

/// A sample of the responses that this node has received from other nodes of its cluster.
pub const PeerResponse = struct {
    node: NodeId,
    status: u16,
    /// The Unix time on both nodes, to detect clock skew. The peer's is 0 unless it has sent a
    /// cached object.
    own_now_s: u64,
    peer_now_s: u64,
    /// If the peer could not cache the response: its reason code, the request headers that have
    /// caused that, and the response's header lines. Otherwise all three are empty.
    rejection: []const u8,
    request_causes: []const u8,
    header_lines: []const u8,
};

/// A request to another node of the cluster that has failed, and the error.
pub const PeerFailure = struct { node: NodeId, detail: []const u8 };

/// Why the URLs that a write request has changed are not reported: there are too many, or the
/// response names cache groups.
pub const IncompleteCause = enum { rate_limit, cache_groups };

// ---------------------------------------------------------------- freshness and prediction

/// What a staleness budget has expected of a copy when its revalidation began.
pub const Prospects = struct {
    outlook: staleness_budget.Outlook,
    /// The risk with the copy's learned correction, whether or not that is in effect.
    corrected_risk: f64,
    /// Whether a client has waited for the revalidation, or was served the expired copy.
    is_decisive: bool,
};

/// The stale responses and the history to which the result of a revalidation is yet to be applied.
pub const Settlement = struct {
    account: Account,
    charges: staleness_budget.Charges,
    history: u16,
    age_s: u32,
    seed: u64,
};

/// Whether a fetch has found the origin's content to be the same as the cached response that it
/// revalidates.
pub const Finding = enum { unknown, unchanged, changed };

/// The result of a fetch that has stored or revalidated a response, from which Python learns how
/// often pages change. The fields from `is_purged` on describe the response that was cached
/// before.
pub const FetchReport = struct {
    finding: Finding,
    /// The end of the fetch on the monotonic clock. The report may have waited in a batch since.
    ended_us: u64,
    /// The number of fetches that this one represents, because only a sample is reported.
    weight: u64,
    first_byte_us: u64,
    /// The slab handle of the stored or revalidated object, or 0 if nothing was stored.
    handle: u64,
    is_from_peer: bool,
    is_background: bool,
    is_check: bool,
    is_purged: bool,
    previous_handle: u64,
    born_s: u32,
    expires_s: u32,
    size_bytes: u64,
    key: []const u8,
    content_type: []const u8,
    /// The header lines and the body of the previously cached response. They are present only for a
    /// page whose bytes have changed, so that Python can compare the two versions.
    header_lines: []const u8,
    body: []const u8,
    /// Null unless the previously cached response could have been served after its TTL.
    prospects: ?Prospects = null,
    /// Present with `body`. Python passes it to `settle_revalidation` after the comparison.
    settlement: ?Settlement = null,
};

/// The client that has viewed a page, identified by a hash of its address.
pub const PageView = struct { client_hash: u64, is_crawler: bool = false };

/// A browser's request for the speculation rules of the page with the cache key `page_key`. The two
/// hashes identify the client's address, and the browser among those that share the address.
pub const RulesRequest = struct { client_hash: u64, visitor: u64, page_key: []const u8 };

/// The pages that a browser should prefetch from one page, as Python has computed them. The engine
/// formats them as speculation rules.
pub const RuleFile = struct {
    /// A counter that rises whenever all cached speculation rules are discarded. The engine caches
    /// only rules with the current value, so a reply that was in flight cannot restore old ones.
    version: u64,
    validity: Validity,
    /// Whether the site may serve expired pages, so that the prefetch list stays valid after the
    /// TTL of the pages that it names or was derived from.
    may_be_stale: bool,
    /// The names of the request headers that select among the site's cached variants (`Vary`),
    /// separated by commas. The prefetch list applies only to browsers that send the same values.
    selecting_names: []const u8,
    /// The pages in whose HTML the links to prefetch were found. The prefetch list is outdated as
    /// soon as one of them changes.
    sources: []const Reference,
    /// The pages that the browser should prefetch at once, the likeliest first.
    predicted: []const Reference,
    /// The pages that the browser should prefetch when the pointer hovers over their link.
    linked: []const Reference,
    /// Further URLs for that rule, as JSON strings. They are in the sitemap and not cached, so a
    /// hover is declined, and reported to Python.
    uncached: []const []const u8,
};

/// How long, how often and to whom the engine may serve a page's speculation rules from its cache,
/// instead of having Python compute them again. With the defaults, it must not reuse them.
pub const Validity = struct {
    lifetime_ms: u64 = 0,
    use_count: u64 = 0,
    /// Whether the cached speculation rules are only for visitors on their first page. The others
    /// then get rules that are computed from the pages that they have viewed.
    is_for_first_views_only: bool = false,
};

// ---------------------------------------------------------------- advice and images

/// A sampled response, from which Python derives advice on what a site could cache.
pub const AdviceSample = struct {
    /// The number of responses that this sample represents.
    weight: u64,
    first_byte_us: u64,
    status: u16,
    body_hash: u64,
    /// If the request has a session cookie: the body hash of the cached response that anonymous
    /// clients get, and when the origin sent that response. Equal hashes suggest that the cookie
    /// does not affect the page.
    baseline_hash: u64,
    baseline_born_s: u64,
    reason: []const u8,
    /// The names of the request's session cookies and credential headers; see
    /// rules/origin/miss_causes.zig.
    credentials: []const u8,
    header_lines: []const u8,
};

/// A cookie that an origin has set. Advice does not suggest ignoring such a cookie lightly.
pub const OriginCookie = struct { name: []const u8, is_http_only: bool };

/// An image from the origin that Python should convert, with the limits for that job.
pub const ImageQuery = struct {
    /// The format and the width to convert to, as a normalized Accept header.
    variant: []const u8,
    wait_ms: u64,
    timeout_ms: u64,
    /// The node's limit on the total size of the images that wait for conversion.
    queue_bytes_max: u64,
    /// Identifies the site, so that each site gets a fair share of the queue. The host name would
    /// not do, because clients can vary it on a site with a wildcard.
    site: usize,
    original: []const u8,
};

/// Python's reply to a request to convert an image: the converted image, or the reason why the
/// original is served instead.
pub const ImageResult = union(enum) {
    converted: struct { media_type: []const u8, body: []const u8 },
    @"not-smaller",
    rejected,
    busy,
    failed,
    pending,
};
