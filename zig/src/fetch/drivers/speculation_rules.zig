//! Points pages at their speculation rules, and serves the rules.
//!
//! neuro/features/learning/actions/speculation_rules.py computes a page's *rule file*, and says how
//! long the engine may keep it. If Python is late, the rules are empty. Each response lists only
//! the pages of the file that are in the cache at that moment, so a purge need not change any file.
//! proxy/browser_prefetch.zig restricts the requests that the rules cause.
//!
//! Source: HTML Standard section 7.6 (speculative loading).

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const binary_reader = @import("../../shared/binary_reader.zig");
const object_layout = @import("../../arena/object_layout.zig");
const http_headers = @import("../../http/headers.zig");
const sensitive_urls = @import("../../rules/sensitive_urls.zig");
const browser_prefetch = @import("../../proxy/browser_prefetch.zig");
const variant = @import("../../proxy/variant.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const control_plane = @import("../messages/control_plane.zig");
const failure = @import("../failure.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../state/error.zig").Error;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Object = object_layout.Object;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

const reply_timeout_ms = 5_000;
/// The pages that a browser prefetches at once.
const predicted_pages_max = 4;

pub const empty_rules = failure.Synthetic{
    .status = 200,
    .reason = .speculation_rules,
    .text = browser_prefetch.empty_rules.content.body,
    .media_type = browser_prefetch.empty_rules.content.media_type,
};

/// Python's reply; `RuleFile` in neuro/features/learning/actions/rule_file.py documents the fields.
const RuleFile = struct {
    version: u64,
    lifetime_ms: u64,
    use_count: u64,
    is_for_first_views_only: bool,
    may_be_stale: bool,
    selecting_names: []const u8,
    sources: []const Page,
    predicted: []const Page,
    linked: []const Page,
};

/// A cached response.
const Page = struct {
    /// The hashes of its URL's key and of its own key. They differ if it is a variant.
    primary_hash: u64,
    stored_hash: u64,
    /// The objects that had those keys when the file was computed.
    primary_handle: u64,
    handle: u64,
    /// The URL as a JSON string.
    reference: []const u8,
};

/// Respond to a request for rules from the cached file, or else with Python's reply.
pub fn serve(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const exchange = miss.client() orelse return miss.finish();
    const input = &miss.input;
    // A visitor does not wait for the rules, and a node under load delays its queries on purpose.
    exchange.account.timed_as = .nothing;
    if (!admit(input, &exchange.account.access, headers)) {
        return failure.send(miss, scratch, empty_rules);
    }
    const page_key = try findPageKey(input, scratch) orelse return send(miss, scratch, null);

    const is_first_view = exchange.peer.visitor_tag == 0 or !exchange.isKnownDirect();
    markRecord(input, exchange, page_key);
    if (try findCachedFile(input, scratch, headers, page_key)) |file| {
        if (is_first_view or !file.is_for_first_views_only) return send(miss, scratch, file);
    }
    const visitor = browser_prefetch.identifyVisitor(exchange);
    const ids = std.mem.toBytes([_]u64{ exchange.client.hash, visitor });
    const payload = try scratch.concat(&.{ &ids, page_key });
    const id = input.context.nextId();
    const is_sent = control_plane.queryRoutine(input, "speculation-rules", id, payload);
    try miss.awaitReply(id, if (is_sent) reply_timeout_ms else 0, onReply);
}

/// Whether this client gets rules. They are empty for visitors with a state, bots, service workers
/// and clients that save data, and for everyone while the engine is saturated.
fn admit(input: *const Input, access: *const abi_types.Access, headers: Headers) bool {
    const snapshot = input.snapshot;
    return access.flags == abi_types.AccessFlag.open and
        !input.loop().isSaturated() and
        !browser_prefetch.hasState(&snapshot.request, snapshot.site) and
        !browser_prefetch.isForScript(&snapshot.request) and
        !headers.hasMember("save-data", "on") and
        control_plane.admit(input, &message_budgets.speculationRules(@intFromPtr(snapshot.site)));
}

/// Return the cache key of the page whose rules are requested, or null if the path names none.
fn findPageKey(input: *const Input, scratch: *Scratch) Scratch.Error!?[]const u8 {
    const url = input.primaryKey();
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

/// Make the access record tell Python that a visitor has displayed the page; see
/// NC_ACCESS_SPECULATIVE.
fn markRecord(input: *const Input, exchange: *Exchange, page_key: []const u8) void {
    const access = &exchange.account.access;
    access.hash = .{ input.loop().slab.hashKey(page_key).lo, exchange.client.hash };
    access.client_hash = browser_prefetch.identifyVisitor(exchange);
    access.flags = abi_types.AccessFlag.speculative;
}

fn onReply(miss: *Miss, scratch: *Scratch, reply: ?[]const u8) Error!void {
    const content = reply orelse "";
    const file = decode(scratch, content) orelse return send(miss, scratch, null);
    if (file.use_count > 0) try store(&miss.input, scratch, &file, content);
    try send(miss, scratch, file);
}

fn decode(scratch: *Scratch, content: []const u8) ?RuleFile {
    var reader = binary_reader.Reader{ .bytes = content };
    return reader.value(RuleFile, scratch.fixed.allocator()) catch null;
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
        .{ .until_ms = std.math.maxInt(u64), .use_count = std.math.maxInt(u64) },
        file.selecting_names,
    );
    files.put(
        try hashVariant(input, scratch, headers, page_key, file.selecting_names),
        file.version,
        .{ .until_ms = loop.now_ms + file.lifetime_ms, .use_count = file.use_count },
        try scratch.concat(&.{ std.mem.asBytes(&digest), content }),
    );
}

/// Return the page's file, unless it is too old or a page that its links are from has changed.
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

/// Return a hash of the bodies that a file's links are from, or null if one of them is gone. A
/// revalidation may replace an object, but keeps this hash.
fn hashSources(
    input: *const Input,
    file: *const RuleFile,
    required: enum { same_objects, any_objects },
) ?u64 {
    var hasher = std.hash.Wyhash.init(0);
    for (file.sources) |source| {
        const object = findPublic(input, source, file.may_be_stale) orelse return null;
        const is_same = input.loop().slab.handleOf(object) == source.handle;
        if (required == .same_objects and !is_same) return null;
        hasher.update(std.mem.asBytes(&[_]u64{ object.body_crc32c, object.bodyLength() }));
    }
    return hasher.final();
}

/// Return the key of a page's file for the values of some headers, whose names are separated by
/// commas.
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

/// Return the response of a page if it is still cached and public, and has not been purged.
/// It must be fresh or within `stale-while-revalidate`. With `may_be_stale`, an older response is
/// accepted too, unless it had already expired when it was stored.
fn findPublic(input: *const Input, page: Page, may_be_stale: bool) ?*Object {
    const loop = input.loop();
    var object = loop.slab.findByHash(page.primary_hash) orelse return null;
    if (page.stored_hash != page.primary_hash) {
        // A purge replaces the Vary marker, and leaves its variants to eviction.
        const marker = object;
        object = loop.slab.findByHash(page.stored_hash) orelse return null;
        const is_same_marker = loop.slab.handleOf(marker) == page.primary_handle;
        if (!is_same_marker and !variant.belongsTo(loop.slab, object, marker)) return null;
    }
    const excluded = object_layout.flag_soft_purged | object_layout.flag_variants;
    if (object.flags() & excluded != 0 or loop.slab.needsRevalidation(object)) return null;
    if (!browser_prefetch.isWholePage(object)) return null;
    const expires: u64 = object.expires();
    if (loop.wall_s < expires + object.staleWhileRevalidate()) return object;
    return if (may_be_stale and object.born() < expires) object else null;
}

/// Respond with the pages of a file that are cached and within the visitor's budget.
fn send(miss: *Miss, scratch: *Scratch, file: ?RuleFile) Error!void {
    const exchange = miss.client() orelse return miss.finish();
    const loop = miss.loop();
    const visitor = exchange.account.access.client_hash;
    const left_bytes = loop.shared.learned.prefetch_budgets.findLeftBytes(visitor, loop.wall_s);
    var rules: std.ArrayList([]const u8) = .empty;
    if (file != null and left_bytes > 0) {
        const predicted = try listPredicted(&miss.input, scratch, &file.?, left_bytes);
        try appendRule(scratch, &rules, predicted, "immediate");
        try appendRule(scratch, &rules, try listLinked(&miss.input, scratch, &file.?), "moderate");
    }
    const joined = try scratch.join(",", rules.items);
    var response = empty_rules;
    response.text = try scratch.concat(&.{ "{\"prefetch\":[", joined, "]}" });
    try failure.send(miss, scratch, response);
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
        const object = findPublic(input, page, false) orelse continue;
        if (object.bodyLength() > left_bytes) continue;
        left_bytes -= object.bodyLength();
        try scratch.append(&references, page.reference);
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
        if (findPublic(input, page, file.may_be_stale) == null) continue;
        try scratch.append(&references, page.reference);
    }
    return references.items;
}

/// The tag must be in each rule, not at the top level. A browser without support for tags then
/// drops the rule, instead of sending unmarked requests.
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

/// Return a `Speculation-Rules` header if the response that is about to be stored is a public page
/// without its own, and otherwise no header.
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
