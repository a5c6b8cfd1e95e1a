//! Serves browser prefetch requests from the response cached for normal requests.
//!
//! The reverse is never allowed: an application may reject a prefetch, so a response to one has its
//! own key (rules/implicit_vary.zig). fetch/lookup.zig serves them stale responses.
//!
//! A prefetch that the node's own speculation rules cause is *speculative*. Those rules name only
//! public pages that are cached or in the sitemap, and the visitor's state may change before the
//! request. It therefore gets a small cached page or is declined, and never reaches an origin.
//! Browsers mark it with the tag of the rule. Only those in browser_support.zig get rules.
//!
//! A service worker can remove that tag, store a prefetched page, or replace a 300 with its
//! offline page. Pages that a worker fetches therefore have no rules.

const std = @import("std");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const browser_support = @import("browser_support.zig");
const hit = @import("../hit.zig");
const variant = @import("../variant.zig");
const object_layout = @import("../../arena/object_layout.zig");
const char_scan = @import("../../http/char_scan.zig");
const classification = @import("../../http/classification.zig");
const head_writer = @import("../head_writer.zig");
const http_headers = @import("../../http/headers.zig");
const metadata = @import("../../http/caching/metadata.zig");
const Headers = http_headers.Headers;
const BuiltInReason = @import("../../rules/action.zig").BuiltInReason;
const Lines = @import("../../http/response_parser.zig").Lines;
const Hash = object_layout.Hash;
const Object = object_layout.Object;
const PrefetchEdits = @import("../../rules/rule_table.zig").PrefetchEdits;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;
const SliceLayout = @import("../../slab/slice_layout.zig").Layout;
const Template = @import("../../rules/action.zig").Template;
const LoopContext = @import("../event_loop_context.zig").LoopContext;
const Purpose = @import("../event_loop_context.zig").Purpose;
const Exchange = @import("../exchange.zig").Exchange;
const Request = @import("../../http/request_semantics.zig").Request;
const Site = @import("../../rules/site_table.zig").Site;

/// The tag of the node's rules in JSON. Browsers send it in Sec-Speculation-Tags.
pub const tag = "\"neurocache\"";
/// A larger page is not worth a prefetch: it is about 10 times the size of a compressed one.
pub const page_bytes_max = 128 << 10;
/// How long Chromium may show a prefetched page, whatever its Cache-Control says.
const kept_s = 300;

/// A browser would display any 2xx after the click, and canaries, alerts and load balancers count
/// 4xx and 5xx as errors. A 300 without Location is neither, and is not followed.
pub const declined = Template{
    .status = 300,
    .reason = @backingInt(BuiltInReason.prefetch_declined),
    .lines = head_writer.never_stored ++ "Cache-Status: " ++ head_writer.cache_name ++
        "; detail=prefetch-declined\r\n",
    .content = .{ .media_type = "", .body = "" },
    .accepts_page = false,
};

pub const rules_path = PrefetchEdits.speculation_rules_path;
pub const empty_rules = Template{
    .status = 200,
    .reason = @backingInt(BuiltInReason.speculation_rules),
    .lines = head_writer.never_stored ++ "Cache-Status: " ++ head_writer.cache_name ++
        "; detail=speculation-rules\r\n",
    .content = .{ .media_type = "application/speculationrules+json", .body = "{}" },
    .accepts_page = false,
};

/// Whether the request is for the speculation rules of a page.
pub fn isForRules(request: *const Request, site: *const Site) bool {
    return site.flags & SiteFlag.speculation_rules != 0 and
        std.mem.startsWith(u8, request.target, rules_path);
}

/// If the node has caused the request, return the response that replaces an error or a redirect.
pub fn findFallback(request: *const Request, site: *const Site) ?*const Template {
    if (request.method != .get or request.is_object_api) return null;
    if (isSpeculative(request) or request.image_preload == .prefixed) return &declined;
    return if (isForRules(request, site)) &empty_rules else null;
}

/// Return whether a visitor waits for the response, or who has made the browser load it early.
pub fn findPurpose(request: *const Request) Purpose {
    if (request.image_preload != .none) return .predicted;
    if (!request.has(.purpose) or request.method != .get) return .visit;
    return if (isSpeculative(request)) .predicted else .prefetch;
}

/// Whether only the node's rules have caused the request. The site's settings do not matter,
/// because browsers keep the rules of an open page.
pub fn isSpeculative(request: *const Request) bool {
    // Chromium ignores Clear-Site-Data in a navigation preload, so that one cannot be declined.
    if (!request.has(.purpose) or request.has(.navigation_preload)) return false;
    const bytes = request.head.bytes;
    for (request.head.headers) |header| {
        if (!char_scan.equalsIgnoringCase(header.name(bytes), "sec-speculation-tags")) continue;
        if (std.mem.eql(u8, header.value(bytes), tag)) return true;
    }
    return false;
}

var last_visitor_tag = std.atomic.Value(u32).init(0);

/// Return the ID under which a browser's history may shape its rules. It differs from the hash of
/// the client address in its lower 32 bits, and equals it if the connection may have several users.
///
/// Only a browser's own HTTP/2 or HTTP/3 connection proves that two requests are from one visitor.
/// An address or a header does not, because others in the same network can send them too.
pub fn identifyVisitor(exchange: *Exchange) u64 {
    const peer = exchange.peer;
    if (!exchange.isKnownDirect()) return exchange.client.hash;
    while (peer.visitor_tag == 0) peer.visitor_tag = last_visitor_tag.fetchAdd(1, .monotonic);
    return exchange.client.hash ^ peer.visitor_tag;
}

/// Return the client of an access record. A speculative request is charged to its visitor.
pub fn hashClient(exchange: *Exchange, request: *const Request) u64 {
    return if (isSpeculative(request)) identifyVisitor(exchange) else exchange.client.hash;
}

/// Return the key hash of an access record. That of a speculative request is of its page's normal
/// key, like that of the request for the page's rules.
pub fn hashKey(loop: *LoopContext, request: *const Request, key: []const u8, hash: Hash) Hash {
    if (!isSpeculative(request)) return hash;
    return loop.slab.hashKey(std.mem.cutSuffix(u8, key, implicit_vary.key_suffix) orelse key);
}

/// Whether a script, such as a service worker, receives the response instead of the browser.
pub fn isForScript(request: *const Request) bool {
    return request.hasDestination("empty") or request.has(.navigation_preload);
}

/// Choose the changes to the response that keep a browser from showing a wrong prefetched page.
/// A saturated engine names no rules, because each file and each prefetch would delay a visitor.
pub fn chooseEdits(request: *const Request, site: *const Site, is_saturated: bool) PrefetchEdits {
    const is_enabled = site.flags & SiteFlag.speculation_rules != 0;
    if (!is_enabled and !isSpeculative(request)) return .{};
    var edits = PrefetchEdits{
        .discards_prerenders = site.flags & SiteFlag.prerenders != 0,
        .names_images = is_enabled and !is_saturated and mayNameImages(request, site),
    };
    if (isSpeculative(request)) {
        // Clear-Site-Data would not discard a copy in the HTTP cache. With `declined`, it cancels
        // the prefetch, whichever response a service worker then returns.
        edits.prevents_storing = true;
        edits.discards = if (isForScript(request) or hasState(request, site)) .always else .never;
    } else if (!browser_support.supportsRules(request)) {
        edits.removes_rules = true;
    } else if (request.has(.sec_fetch_dest)) {
        edits.discards = if (mayShowNewState(request, site)) .always else .with_cookie;
        edits.removes_rules = is_saturated or isForScript(request);
    }
    return edits;
}

/// A CDN in front would store the header with the page, and keep it after the next page changes.
fn mayNameImages(request: *const Request, site: *const Site) bool {
    return request.method == .get and
        request.hasDestination("document") and
        !request.has(.cdn_loop) and
        mayLoadAhead(request, site);
}

/// Whether the node may make this client load anything before a click. That excludes visitors with
/// a state, service workers and clients that save data.
pub fn mayLoadAhead(request: *const Request, site: *const Site) bool {
    if (hasState(request, site) or isForScript(request)) return false;
    var save_data = char_scan.TokenList{ .rest = request.valueNamed("save-data") orelse "" };
    while (save_data.next()) |token| {
        if (char_scan.equalsIgnoringCase(token, "on")) return false;
    }
    return true;
}

/// Whether the request may change the visitor's state, or show a change that a script has made.
fn mayShowNewState(request: *const Request, site: *const Site) bool {
    if (!classification.isSafe(request.head.method)) return true;
    // The response to one of the site's own prefetches would discard itself.
    return !request.has(.purpose) and hasState(request, site);
}

/// Whether the visitor may get other pages than a new one. Such a visitor gets no rules, because
/// one request cannot show that a script has changed or deleted a cookie.
pub fn hasState(request: *const Request, site: *const Site) bool {
    return request.has_session_cookie or request.has(.authorization) or
        site.key.hasKeyedCookie(request);
}

/// Remove the `Clear-Site-Data` that a shield has added for this visitor, so that it is not stored
/// for all. This node adds its own.
pub fn withoutShieldEdits(
    scratch: *Scratch,
    request: *const Request,
    site: *const Site,
    response: Headers,
) Scratch.Error!Headers {
    const value = response.single("clear-site-data") orelse return response;
    const edits = chooseEdits(request, site, false);
    if (edits.discards != .always or !std.mem.eql(u8, value, edits.clearedTypes())) return response;
    return response.without(scratch, .{http_headers.staticNames(&.{"clear-site-data"})});
}

/// Whether a cached object may serve a speculative request.
pub fn mayReceive(request: *const Request, object: *Object) bool {
    if (request.has_session_cookie or request.has(.authorization)) return false;
    if (isForScript(request)) return false;
    // Chromium ignores this header in a prefetched page, so a logout would have no effect.
    if (Lines.find(object.headers(), "clear-site-data") != null) return false;
    return isWhole(object, "text/html") and object.bodyLength() <= page_bytes_max;
}

/// Whether the lifetime that the origin has stated for a page, if any, lasts as long as a browser
/// keeps a prefetch.
pub fn outlastsPrefetch(loop: *const LoopContext, object: *const Object) bool {
    const usable_until_s = @as(u64, object.expires()) + object.staleWhileRevalidate();
    return loop.wall_s + kept_s <= usable_until_s or !metadata.hasOriginTtl(object.meta());
}

/// Whether a cached object is a complete response with status 200, whose media type starts with
/// `type_prefix`.
pub fn isWhole(object: *Object, type_prefix: []const u8) bool {
    if (object.state() != .live or SliceLayout.of(object) != null) return false;
    const media_type = Lines.find(object.headers(), "content-type") orelse return false;
    return object.status() == 200 and std.ascii.startsWithIgnoreCase(media_type.value, type_prefix);
}

/// A cached response that Python has found to be public.
pub const Reference = struct {
    /// The hashes of its URL's key and of its own key. They differ if it is a variant.
    primary_hash: u64,
    stored_hash: u64,
    /// The objects that had those keys at that time.
    primary_handle: u64,
    handle: u64,
    /// For a page, its URL as a JSON string.
    url: []const u8,
};

/// Return a response if it is still cached and public, and is neither purged nor outdated.
/// It must be fresh or within `stale-while-revalidate`. With `may_be_stale`, an older response is
/// accepted too, unless it had already expired when it was stored.
pub fn findPublic(loop: *const LoopContext, reference: Reference, may_be_stale: bool) ?*Object {
    var object = loop.slab.findByHash(reference.primary_hash) orelse return null;
    if (reference.stored_hash != reference.primary_hash) {
        // A purge replaces the Vary marker, and leaves its variants to eviction.
        const marker = object;
        object = loop.slab.findByHash(reference.stored_hash) orelse return null;
        const is_same_marker = loop.slab.handleOf(marker) == reference.primary_handle;
        if (!is_same_marker and !variant.belongsTo(loop.slab, object, marker)) return null;
    }
    const excluded = object_layout.flag_soft_purged | object_layout.flag_variants;
    if (object.flags() & excluded != 0 or loop.slab.needsRevalidation(object)) return null;
    if (object.state() != .live or object.status() != 200 or loop.isOutdated(object)) return null;
    const expires: u64 = object.expires();
    if (loop.wall_s < expires + object.staleWhileRevalidate()) return object;
    return if (may_be_stale and object.born() < expires) object else null;
}

/// Like `findPublic`, and the response must be a complete HTML page.
pub fn findPage(loop: *const LoopContext, reference: Reference, may_be_stale: bool) ?*Object {
    const object = findPublic(loop, reference, may_be_stale) orelse return null;
    return if (isWhole(object, "text/html")) object else null;
}

/// Identify the body of a live object. A revalidation may replace the object, but keeps this
/// number. It mirrors `CachedPage.digest`.
pub fn digestOf(object: *const Object) u64 {
    return object.bodyLength() << 32 | object.body_crc32c;
}

/// Serve a browser prefetch if the normal key has a fresh hit, and return whether it did. `own` is
/// the prefetch's own key.
pub fn tryServe(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *Request,
    own: []const u8,
    site: *const Site,
    serial: u64,
) bool {
    if (!std.mem.endsWith(u8, own, implicit_vary.key_suffix) or
        !implicit_vary.isBrowserPrefetch(request, site.flags))
    {
        return false;
    }
    const key = own[0 .. own.len - implicit_vary.key_suffix.len];
    const hash = loop.slab.hashKey(key);
    const primary = loop.slab.find(hash, key) orelse return false;
    const object = hit.select(loop, request, site, primary, key) orelse return false;
    if (hit.checkReuse(loop, request, object) != .fresh) return false;
    return hit.serveHit(loop, exchange, request, object, hash, site, serial, false);
}
