//! Serves speculation rules, the JSON document that lists the pages that a browser should prefetch,
//! and adds the header that refers to them to each cached page.
//!
//! neuro/features/learning/actions/speculation_rules.py computes a page's *rule file*, and says how
//! long the engine may keep it. If Python is late, the rules are empty. Each response leaves out
//! the pages that have left the cache since, so a purge need not change any file.
//! proxy/prediction/browser_prefetch.zig restricts the requests that the rules cause.
//!
//! The node counts a page as displayed when the browser requests its rules. A prerendered page
//! sends that request too early, while it is still hidden, but applies the rules only once it is
//! displayed. Its rules therefore include a prefetch of their own URL, and the node counts that
//! prefetch instead.
//!
//! Source: HTML Standard section 7.6 (speculative loading).

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const http_headers = @import("../../http/headers.zig");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const sensitive_urls = @import("../../rules/sensitive_urls.zig");
const browser_prefetch = @import("../../proxy/prediction/browser_prefetch.zig");
const browser_support = @import("../../proxy/prediction/browser_support.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const python = @import("../messages/python.zig");
const expiry = @import("../learning/expiry.zig");
const failure = @import("../failure.zig");
const lookup = @import("../lookup.zig");
const topics = @import("../messages/topics.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../state/error.zig").Error;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const RuleFile = topics.RuleFile;
const Reference = browser_prefetch.Reference;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

const reply_timeout_ms = 5_000;
/// The most predicted pages that a browser is instructed to prefetch immediately. It must equal
/// `SENT_PAGES_MAX` in _core/navigation.pyi.
const predicted_pages_max = 2;

pub const empty_rules = failure.Synthetic{
    .status = 200,
    .reason = .speculation_rules,
    .text = browser_prefetch.empty_rules.content.body,
    .media_type = browser_prefetch.empty_rules.content.media_type,
};

/// Respond to a browser's request for a page's speculation rules, which list the pages to prefetch.
/// The list comes from the engine's cache of such lists, or else from a query to Python. Under
/// load, and for clients that must not prefetch, it is empty.
pub fn serve(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const exchange = miss.client() orelse return miss.finish();
    const input = &miss.input;
    // A visitor does not wait for the rules, and a node under load delays its queries on purpose.
    exchange.account.timed_as = .nothing;
    const cause = findCause(input, &exchange.account.access) orelse
        return failure.send(miss, scratch, empty_rules);
    if (!admit(input)) return failure.send(miss, scratch, empty_rules);
    const page_key = try findPageKey(input, scratch) orelse return send(miss, scratch, null);

    const is_first_view = exchange.peer.visitor_tag == 0 or !exchange.isKnownDirect();
    if (cause != .prerender) markRecord(input, exchange, page_key);
    if (cause == .activation) return failure.send(miss, scratch, empty_rules);
    if (try findCachedFile(input, scratch, headers, page_key)) |file| {
        const is_for_all = !file.validity.is_for_first_views_only;
        if (is_first_view or is_for_all) return send(miss, scratch, file);
    }
    const id = input.context.nextId();
    const is_sent = python.queryRoutine(input, id, .{ .speculation_rules = .{
        .client_hash = exchange.client.hash,
        .visitor = browser_prefetch.identifyVisitor(exchange),
        .page_key = page_key,
    } });
    try miss.awaitReply(id, if (is_sent) reply_timeout_ms else 0, onReply);
}

/// Why a browser requests a page's speculation rules, the list of pages to prefetch from it.
const Cause = enum {
    /// The browser displays the page.
    view,
    /// The browser renders the page in the background, and may never display it.
    prerender,
    /// The browser has begun to display a page that it had rendered in the background. It already
    /// has the page's speculation rules, so this request only reports the view.
    activation,
};

/// Return why a browser requests a page's speculation rules (its list of pages to prefetch), or
/// null if the client must get an empty list. That applies to bots, clients with credentials, and
/// other kinds of prefetch requests.
fn findCause(input: *const Input, access: *const abi_types.Access) ?Cause {
    if (access.flags == abi_types.AccessFlag.open) return .view;
    if (!prerenders(input)) return null;
    if (access.flags == abi_types.AccessFlag.speculative) return .activation;
    const request = &input.snapshot.request;
    const is_prerender = request.has(.purpose) and request.hasDestination("speculationrules");
    return if (access.flags == 0 and is_prerender) .prerender else null;
}

/// Whether this client may get speculation rules now, which make its browser prefetch pages. No
/// client does while the engine has no CPU time to spare, or beyond the rate limits for these
/// requests. An unsupported browser can have the URL of the rules from a cache in front.
fn admit(input: *const Input) bool {
    const snapshot = input.snapshot;
    return !input.loop().isSaturated() and
        browser_support.supportsRules(&snapshot.request) and
        browser_prefetch.mayLoadAhead(&snapshot.request, snapshot.site) and
        python.admit(input, &message_budgets.speculationRules(@intFromPtr(snapshot.site)));
}

/// Return the cache key of the page whose speculation rules are requested. The page's path is
/// percent-encoded in the URL of the request. Returns null if that URL names no page.
fn findPageKey(input: *const Input, scratch: *Scratch) Scratch.Error!?[]const u8 {
    const key = input.primaryKey();
    const url = std.mem.cutSuffix(u8, key, implicit_vary.key_suffix) orelse key;
    const base = baseOf(url);
    const prefix = browser_prefetch.rules_path ++ "%2F";
    if (!std.mem.startsWith(u8, url[base.len..], prefix)) return null;
    const encoded = try scratch.concat(&.{url[base.len + prefix.len ..]});
    return try scratch.concat(&.{ base, "/", std.Uri.percentDecodeInPlace(encoded) });
}

/// Return the scheme and the authority of a URL.
fn baseOf(url: []const u8) []const u8 {
    return url[0 .. std.mem.indexOfScalarPos(u8, url, "https://".len, '/') orelse url.len];
}

/// Mark the access record of a request for speculation rules, so that Python counts it as this
/// visitor's view of the page with the key `page_key`. See NC_ACCESS_SPECULATIVE.
fn markRecord(input: *const Input, exchange: *Exchange, page_key: []const u8) void {
    const access = &exchange.account.access;
    access.hash = .{ input.loop().slab.hashKey(page_key).lo, exchange.client.hash };
    access.client_hash = browser_prefetch.identifyVisitor(exchange);
    access.flags = abi_types.AccessFlag.speculative;
}

fn onReply(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    const content = reply orelse "";
    const file = decode(scratch, content) orelse return send(miss, scratch, null);
    if (file.validity.use_count > 0) try store(&miss.input, scratch, &file, content);
    try send(miss, scratch, file);
}

fn decode(scratch: *Scratch, content: []const u8) ?RuleFile {
    return topics.readReply(.speculation_rules, content, scratch.fixed.allocator());
}

// ---------------------------------------------------------------- the cache of files

// As with `Vary`, there are two lookups. The entry of a host has the names of the request headers
// that select its pages' variants, and their values are part of a file's key.

fn store(input: *const Input, scratch: *Scratch, file: *const RuleFile, content: []const u8) !void {
    const loop = input.loop();
    const files = &loop.shared.learned.rule_files;
    const page_key = (try findPageKey(input, scratch)).?;
    const headers = try input.clientHeaders(scratch);
    const digest = hashSources(input, file, .same_objects) orelse return;
    files.put(
        loop.slab.hashKey(baseOf(page_key)).lo,
        file.version,
        .unlimited,
        file.selecting_names,
        loop.now_ms,
    );
    files.put(
        try hashVariant(input, scratch, headers, page_key, file.selecting_names),
        file.version,
        .{
            .until_ms = loop.now_ms + file.validity.lifetime_ms,
            .use_count = file.validity.use_count,
        },
        try scratch.concat(&.{ std.mem.asBytes(&digest), content }),
        loop.now_ms,
    );
}

/// Return the list of pages to prefetch that Python has computed earlier for this page. Returns
/// null if there is none, if it has expired, or if a page from which its links were taken has
/// changed.
fn findCachedFile(
    input: *const Input,
    scratch: *Scratch,
    headers: Headers,
    page_key: []const u8,
) Error!?RuleFile {
    const loop = input.loop();
    const files, const memory = .{ &loop.shared.learned.rule_files, scratch.fixed.allocator() };
    const host_hash = loop.slab.hashKey(baseOf(page_key)).lo;
    const names = try files.use(host_hash, loop.now_ms, memory) orelse return null;
    const hash = try hashVariant(input, scratch, headers, page_key, names);
    const content = try files.use(hash, loop.now_ms, memory) orelse return null;
    const file = decode(scratch, content[@sizeOf(u64)..]) orelse return null;
    const digest = hashSources(input, &file, .any_objects) orelse return null;
    return if (digest == std.mem.bytesToValue(u64, content[0..@sizeOf(u64)])) file else null;
}

/// Return a hash of the cached pages from which Python has taken the links in a list of pages to
/// prefetch, or null if one of them has left the cache. The list is valid only while this hash
/// stays the same. A revalidation that finds a page unchanged does not alter the hash. With
/// `same_objects`, the result is also null if such a page has been stored again since Python read
/// it.
fn hashSources(
    input: *const Input,
    file: *const RuleFile,
    required: enum { same_objects, any_objects },
) ?u64 {
    var hasher = std.hash.Wyhash.init(0);
    for (file.sources) |source| {
        const object = browser_prefetch.findPage(input.loop(), source, file.may_be_stale) orelse
            return null;
        const is_same = input.loop().slab.handleOf(object) == source.handle;
        if (required == .same_objects and !is_same) return null;
        hasher.update(std.mem.asBytes(&browser_prefetch.digestOf(object)));
    }
    return hasher.final();
}

/// Return the key under which a page's speculation rules (its list of pages to prefetch) are
/// cached. As with Vary, it covers the page's key and the values of the request headers in `names`,
/// which are separated by commas.
fn hashVariant(
    input: *const Input,
    scratch: *Scratch,
    headers: Headers,
    page_key: []const u8,
    names: []const u8,
) Scratch.Error!u64 {
    const slab = input.loop().slab;
    var hash = slab.hashKey(page_key).lo;
    var rest = std.mem.tokenizeScalar(u8, names, ',');
    while (rest.next()) |name| {
        const value = try headers.combined(scratch, name) orelse continue;
        hash = slab.hashKey(try scratch.concat(&.{ std.mem.asBytes(&hash), name, ":", value })).lo;
    }
    return hash;
}

// ---------------------------------------------------------------- the response

/// Send speculation rules, the JSON document that lists the pages that the browser should prefetch.
/// Of the candidates in `file`, it leaves out those that have left the cache, or exceed the
/// visitor's allowance for prefetched bytes. Without a file, it lists no pages.
fn send(miss: *Miss, scratch: *Scratch, file: ?RuleFile) Error!void {
    const exchange = miss.client() orelse return miss.finish();
    const loop = miss.loop();
    const visitor = browser_prefetch.identifyVisitor(exchange);
    const left_bytes = loop.shared.learned.prefetch_budgets.findLeftBytes(visitor, loop.wall_s);
    var rules: std.ArrayList([]const u8) = .empty;
    if (file != null and left_bytes > 0) {
        const predicted = try listPredicted(&miss.input, scratch, &file.?, left_bytes);
        try appendRule(scratch, &rules, predicted, "immediate");
        try appendRule(scratch, &rules, try listLinked(&miss.input, scratch, &file.?), "moderate");
    }
    const joined = try scratch.join(",", rules.items);
    var response = empty_rules;
    response.text = if (prerenders(&miss.input))
        try scratch.concat(&.{
            "{\"prerender\":[",
            joined,
            "],\"prefetch\":[",
            try makeActivationRule(&miss.input, scratch),
            "]}",
        })
    else
        try scratch.concat(&.{ "{\"prefetch\":[", joined, "]}" });
    try failure.send(miss, scratch, response);
}

/// Return the speculation rule with which a prerendered page reports that the user has opened it.
/// The browser applies the rule only then, and prefetches the URL of the rules again. That URL is
/// written as the empty relative URL. For a page that is already displayed, the result is empty.
fn makeActivationRule(input: *const Input, scratch: *Scratch) Scratch.Error![]const u8 {
    if (!input.snapshot.request.has(.purpose)) return "";
    var rules: std.ArrayList([]const u8) = .empty;
    try appendRule(scratch, &rules, &.{"\"\""}, "immediate");
    return rules.items[0];
}

fn prerenders(input: *const Input) bool {
    return input.snapshot.site.flags & SiteFlag.prerenders != 0;
}

fn listPredicted(
    input: *const Input,
    scratch: *Scratch,
    file: *const RuleFile,
    budget_bytes: u64,
) Scratch.Error![]const []const u8 {
    var references: std.ArrayList([]const u8) = .empty;
    var left_bytes = budget_bytes;
    for (file.predicted) |page| {
        if (references.items.len == predicted_pages_max) break;
        // The prefetch of an expired page would cause a revalidation, which few clicks repay.
        const object = browser_prefetch.findPage(input.loop(), page, false) orelse continue;
        if (!lookup.mayBrowserKeep(input, object)) continue;
        if (object.bodyLength() > @min(left_bytes, browser_prefetch.page_bytes_max)) continue;
        if (!try expiry.tryPayForPrefetch(.of(input), scratch, object)) continue;
        left_bytes -= object.bodyLength();
        try scratch.append(&references, page.url);
    }
    return references.items;
}

fn listLinked(
    input: *const Input,
    scratch: *Scratch,
    file: *const RuleFile,
) Scratch.Error![]const []const u8 {
    var references: std.ArrayList([]const u8) = .empty;
    for (file.linked) |page| {
        const object = browser_prefetch.findPage(input.loop(), page, file.may_be_stale) orelse
            continue;
        if (!lookup.mayBrowserKeep(input, object)) continue;
        try scratch.append(&references, page.url);
    }
    for (file.uncached) |url| try scratch.append(&references, url);
    return references.items;
}

/// Append a speculation rule that makes the browser load the URLs in `references` in advance,
/// unless there are none. The rule has a tag, which the browser sends back so that the node
/// recognizes these requests. The tag must be in each rule, not at the top level: a browser without
/// support for tags then drops the rule, instead of sending unmarked requests.
fn appendRule(
    scratch: *Scratch,
    rules: *std.ArrayList([]const u8),
    references: []const []const u8,
    comptime eagerness: []const u8,
) Scratch.Error!void {
    if (references.len == 0) return;
    try scratch.append(rules, try scratch.concat(&.{
        "{\"tag\":" ++ browser_prefetch.tag ++ ",\"urls\":[",
        try scratch.join(",", references),
        "],\"eagerness\":\"" ++ eagerness ++ "\"}",
    }));
}

// ---------------------------------------------------------------- the header of a page

/// Return the `Speculation-Rules` header to store with a response. It refers the browser to the
/// list of pages to prefetch. The result is empty unless the site enables this, and the response is
/// a fresh, public HTML page that has no such header from the origin.
pub fn makeHeaders(
    input: *const Input,
    scratch: *Scratch,
    status: u16,
    entry: *const Entry,
) Error![]const Header {
    if (!isEnabled(input) or status != 200) return &.{};
    const url = input.primaryKey();
    const media_type = entry.headers.first("content-type") orelse "";
    if (!std.ascii.startsWithIgnoreCase(media_type, "text/html") or
        entry.freshness.expiresS() <= input.loop().wall_s or
        entry.headers.has("speculation-rules") or
        input.request.message.has_implicit_vary or
        try sensitive_urls.find(scratch, url) != null)
    {
        return &.{};
    }
    const target = url[baseOf(url).len..];
    const value = try scratch.print(
        "\"" ++ browser_prefetch.rules_path ++ "{f}\"",
        .{std.fmt.alt(std.Uri.Component{ .raw = target }, .formatEscaped)},
    );
    const headers = try scratch.alloc(Header, 1);
    headers[0] = .{ .name = "Speculation-Rules", .value = value };
    return headers;
}

fn isEnabled(input: *const Input) bool {
    return input.snapshot.site.flags & SiteFlag.speculation_rules != 0;
}
