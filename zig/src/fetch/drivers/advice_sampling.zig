//! Selects a sample of the origin's responses for the caching advice (neuro/features/advice), which
//! shows the operator what else could be cached.
//!
//! Only pages and assets that will not become hits are sampled, on the node that has contacted the
//! origin. Sampling sends no request, and a failure only loses the sample.

const std = @import("std");
const python = @import("../messages/python.zig");
const http_headers = @import("../../http/headers.zig");
const lookup = @import("../lookup.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const request_rules = @import("../../rules/origin/request_rules.zig");
const response_sample = @import("../learning/response_sample.zig");
const sharing = @import("../../http/caching/sharing.zig");
const topics = @import("../messages/topics.zig");
const Decision = @import("../../rules/rule_table.zig").Decision;
const Input = @import("../state/input.zig").Input;
const Lines = @import("../../http/response_parser.zig").Lines;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const ResponseSample = response_sample.ResponseSample;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Source = @import("../../shared/limits/sampling_rate.zig").Source;
const Wyhash = std.hash.Wyhash;

/// Consider reporting an uncached response to Python, as a sample for its advice on what else could
/// be cached. If `has_origin_body` is set, the client gets the origin's own body, and the sample
/// includes a hash of it. `miss.body` must then be open.
pub fn offerPassed(miss: *Miss, scratch: Scratch, reason: Reason, has_origin_body: bool) void {
    // The reason `client_headers` needs no advice, because the next request stores the response.
    if (miss.peer.source != null or reason == .client_headers or reason == .consent_cookie) return;
    const input, const fetch = .{ &miss.input, miss.fetch.? };
    const head = &fetch.reading.head;
    var media_type: []const u8 = "";
    var lines = Lines{ .rest = head.lines };
    while (lines.next()) |line| {
        if (line.is("content-type")) media_type = line.value;
        if (line.is("set-cookie")) reportCookie(input, line.value);
    }
    const sample = begin(miss, head.status, media_type, reason) orelse return;
    var temporary = scratch;
    if (input.request.message.has_session_cookie) findBaseline(input, &temporary, sample) catch {};
    if (!has_origin_body or head.status != 200 or
        (head.content_length orelse 0) > response_sample.body_bytes_max)
    {
        sample.end(input, fetch, null);
    } else if (miss.body.complete != null) {
        sample.end(input, fetch, fetch.reading.body.items);
    } else {
        miss.body.advice = sample;
    }
}

/// Consider reporting a stored or revalidated response to Python, as a sample for its advice on how
/// to get more hits. The response is sampled only if it will rarely be a hit: it has no TTL, or it
/// varies by Cookie or User-Agent.
pub fn offerStored(miss: *Miss, object: *Object) void {
    if (miss.peer.source != null) return;
    const input, const fetch = .{ &miss.input, miss.fetch orelse return };
    const reason: Reason = if (object.expires() <= object.born())
        .no_explicit_freshness
    else if (miss.cache.reason == .vary_miss and variesByClient(input, fetch.reading.head.lines))
        .vary_miss
    else
        return;
    const media_type = Lines.find(object.headers(), "content-type") orelse return;
    const sample = begin(miss, object.status(), media_type.value, reason) orelse return;
    sample.send(input, fetch, object.status(), object.headers(), sample.hashObject(input, object));
}

/// Decide whether a response is reported to Python as a sample for the caching advice, based on its
/// status, its type and the sampling rate. Returns the new sample, which lives as long as the miss,
/// or null if the response is not selected.
fn begin(miss: *Miss, status: u16, media_type: []const u8, reason: Reason) ?*ResponseSample {
    const input, const loop = .{ &miss.input, miss.loop() };
    if (input.is_background or input.snapshot.request.method != .get) return null;
    const is_page = std.ascii.startsWithIgnoreCase(media_type, "text/html");
    switch (status) {
        200 => if (!is_page and !sharing.isStaticType(media_type)) return null,
        // Besides a 304, these can show that a URL needs a login.
        302, 303, 304, 307, 401, 403, 404 => {},
        else => return null,
    }
    if (isExcludedOnPurpose(input.snapshot.decision)) return null;
    // A page has many assets, which must not use up the samples of pages.
    const site = hashSite(input) +% @intFromBool(is_page);
    const event = &input.event.event;
    const network = event.client_address[0..if (event.client_family == 4) 4 else 6];
    // Requests with and without a session cookie have separate sampling quotas. A logged-in
    // operator can thus still supply anonymous responses from a private browser window.
    const seed = if (input.request.message.has_session_cookie) ~site else site;
    const source = Source{ .site = site, .client = Wyhash.hash(seed, network) };
    var random = std.Random.SplitMix64.init(input.id ^ (loop.now_us << 20));
    const weight = loop.shared.advice_rate.sample(source, random.next(), loop.now_ms);
    if (weight == 0) return null;
    const sample = input.arena.allocator().create(ResponseSample) catch return null;
    sample.* = .{ .source = source, .weight = weight, .reason = reason };
    return sample;
}

/// Return a hash of the site and its caching rules, which is the key of its sampling rate limit.
/// After a change of the rules, the site thus starts with a full burst of samples.
fn hashSite(input: *const Input) u64 {
    const snapshot = input.snapshot;
    const host = snapshot.table.findHost(snapshot.request.authority.slice());
    return Wyhash.hash(host.siteId(), snapshot.settings.rules_digest);
}

/// Whether the operator has deliberately kept this request from the cache, with forward
/// authentication or a bypass rule. A rule that bypasses the cache only because of an unknown
/// cookie does not count, since that cookie may turn out not to matter.
fn isExcludedOnPurpose(decision: *const Decision) bool {
    if (decision.needs_authorization) return true;
    for (decision.matches) |match| {
        const rule = &decision.rules[match.index];
        if (!rule.bypasses_cache) continue;
        const conditions = rule.when.request;
        if (conditions.len != 1 or conditions[0] != .signed_in) return true;
    }
    return false;
}

fn variesByClient(input: *const Input, response_lines: []const u8) bool {
    const handled = input.snapshot.settings.policy.handled_vary;
    var lines = Lines{ .rest = response_lines };
    while (lines.next()) |line| {
        if (!line.is("vary")) continue;
        for ([_][]const u8{ "cookie", "user-agent" }) |name| {
            if (std.ascii.findIgnoreCase(line.value, name) != null and
                http_headers.indexOf(handled, name) == null) return true;
        }
    }
    return false;
}

/// Record in `sample` the body hash of the cached response that this request would get without its
/// cookies. Python compares it with the origin's response to see whether the cookies affect the
/// page.
fn findBaseline(input: *const Input, scratch: *Scratch, sample: *ResponseSample) !void {
    var request = input.request.message;
    const selected = try request_rules.select(scratch, input.snapshot.site, request.headers);
    request.headers = try selected.without(scratch, .{http_headers.staticNames(&.{"cookie"})});
    const found = try lookup.find(input, scratch, request, .stored_only);
    const object = found.object orelse return;
    if (object.status() != 200 or found.meta.slice_bytes > 0 or input.is_image) return;
    sample.baseline = sample.hashObject(input, object);
    sample.baseline_born_s = object.born();
}

/// Report the name of a cookie that the origin sets to Python, for its advice on which cookies
/// indicate a login. Unlike responses, cookies are not sampled at random, because logins are rare.
/// Each name is reported at most once in 10 minutes.
fn reportCookie(input: *const Input, set_cookie: []const u8) void {
    const pair = std.mem.sliceTo(set_cookie, ';');
    const name, _ = std.mem.cutScalar(u8, pair, '=') orelse return;
    const limits = message_budgets.originCookie(Wyhash.hash(hashSite(input), name));
    if (!python.admit(input, &limits)) return;
    const is_http_only = std.ascii.findIgnoreCase(set_cookie[pair.len..], "httponly") != null;
    const cookie = topics.OriginCookie{ .name = name, .is_http_only = is_http_only };
    python.notify(input, .immediate, .{ .origin_cookie = cookie });
}
