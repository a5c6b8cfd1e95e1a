//! The functions with which Python evaluates a site's rules, for `ctl explain`, dry runs and its
//! own requests. They are those of the engine's threads, but count toward no rate limit.
//!
//! A `site` is the address of an `nc_site`, which the caller keeps alive.

const std = @import("std");
const abi_types = @import("../shared/abi_types.zig");
const char_scan = @import("../http/char_scan.zig");
const dot_segments = @import("../http/dot_segments.zig");
const evaluation = @import("../http/caching/evaluation.zig");
const image_variant = @import("../rules/image_variant.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const request_semantics = @import("../http/request_semantics.zig");
const response_rules = @import("../rules/origin/response_rules.zig");
const rule_table = @import("../rules/rule_table.zig");
const synthetic = @import("../proxy/synthetic.zig");
const ttl = @import("../rules/origin/ttl.zig");
const types = @import("../http/caching/types.zig");
const Address = @import("../net/remote_address.zig").Address;
const CacheRequest = @import("../rules/origin/request_rules.zig").CacheRequest;
const Causes = @import("../rules/origin/miss_causes.zig").Causes;
const Handle = @import("../engine/rules_abi.zig").Handle;
const Headers = @import("../http/headers.zig").Headers;
const Reason = @import("../http/caching/types.zig").Reason;
const Request = @import("../http/request_semantics.zig").Request;
const Scratch = @import("../http/scratch.zig").Scratch;
const Site = @import("../rules/site_table.zig").Site;

const header_count_max = 4096;

fn siteAt(address: usize) *const Site {
    return &@as(*const Handle, @ptrFromInt(address)).site;
}

/// A request that no client has sent. `scheme` is the one that a client would have used.
const SiteRequest = struct {
    method: []const u8,
    scheme: request_semantics.Scheme,
    authority: []const u8,
    target: []const u8,
    headers: Headers = .{},
};

/// What the rules may test besides the request.
const EvaluationOptions = struct {
    /// The client's address. Without a valid one, the rules that test the network are skipped.
    address: []const u8,
    /// The country and the AS number.
    location: ?[2]u32,
    /// The rules with one of these tags are not tested.
    skipped_tags: u8,
    now_s: u64,
    /// Whether the rules with `applies_to = "misses"` apply too.
    is_miss: bool,
    /// Whether the client has passed the proof-of-work challenge.
    has_pass: bool,
};

/// A site, and the rules that `evaluate_rules` has found to match a request.
const Evaluated = struct {
    site: usize,
    matches: []const rule_table.Match = &.{},
    base_path: []const u8 = "",
    /// The path after a rewrite, which may have a query of its own; empty without a rewrite.
    rewritten: []const u8 = "",

    fn decision(self: Evaluated) error{Invalid}!rule_table.Decision {
        const rules = siteAt(self.site).rules;
        for (self.matches) |match| {
            if (match.index >= rules.len) return error.Invalid;
        }
        return .{
            .rules = rules,
            .matches = self.matches,
            .base_path = self.base_path,
            .rewritten = self.rewritten,
        };
    }
};

/// A response that a rule sends. `reason` indexes the synthetic reasons of the access log.
const RuleResponse = struct { status: u16, reason: u8, header_lines: []const u8, body: []const u8 };

const RuleDecision = struct {
    key: []const u8,
    rules: Evaluated,
    response: ?RuleResponse,
    bypasses_cache: bool,
};

/// Return a request's cache key, or null if the request exceeds a limit.
pub fn make_key(scratch: *Scratch, site: usize, request: SiteRequest) !?[]const u8 {
    const parsed = try parseRequest(scratch, siteAt(site), request) orelse return null;
    return writeKey(scratch, siteAt(site), &parsed);
}

/// Return the Accept value that selects an optimized image. It is empty for other requests.
pub fn find_image_accept(scratch: *Scratch, site: usize, request: SiteRequest) ![]const u8 {
    var parsed = try parseRequest(scratch, siteAt(site), request) orelse return "";
    const buffer = &(try scratch.alloc(image_variant.Buffer, 1))[0];
    return siteAt(site).key.images.normalAccept(&parsed, buffer) orelse "";
}

/// Evaluate a site's rules for a request. Returns null if the request exceeds a limit.
pub fn evaluate_rules(
    scratch: *Scratch,
    site: usize,
    request: SiteRequest,
    options: EvaluationOptions,
) !?RuleDecision {
    var parsed = try parseRequest(scratch, siteAt(site), request) orelse return null;
    const key = try writeKey(scratch, siteAt(site), &parsed) orelse return null;
    // The allocator would fill all of this in a safe build, and little of it is used.
    const block = std.c.malloc(@sizeOf(rule_table.Scratch)) orelse return error.OutOfMemory;
    defer std.c.free(block);
    const address = Address.parse(options.address);
    var stats = abi_types.Stats{};
    var state = rule_table.Evaluation{};
    state.evaluate(siteAt(site).rules, .{
        .request = &parsed,
        .key = key,
        .address = if (address) |*known| known else null,
        .location = if (options.location) |known| .{ .known = .{ known[0], known[1] } } else null,
        .challenge_issuer = if (options.has_pass) null else .{ .keys = &.{}, .stats = &stats },
        .limiter = null,
        .now_s = options.now_s,
        .skipped_tags = options.skipped_tags,
    }, @ptrCast(@alignCast(block))) catch return null;
    if (options.is_miss) state.evaluateMiss() catch return null;

    // The decision points into `block`, so its parts are copied.
    const decision = &state.decision;
    return .{
        .key = key,
        .rules = .{
            .site = site,
            .matches = try scratch.fixed.allocator().dupe(rule_table.Match, decision.matches),
            .base_path = try scratch.concat(&.{decision.base_path}),
            .rewritten = try scratch.concat(&.{decision.rewritten}),
        },
        .response = if (decision.response) |template| .{
            .status = template.status,
            .reason = template.reason,
            .header_lines = try scratch.concat(&synthetic.headerParts(decision)),
            .body = try scratch.concat(&.{decision.responseContent().body}),
        } else null,
        .bypasses_cache = decision.bypasses_cache,
    };
}

/// Whether a rule that has matched a request also matches its response.
pub fn rule_applies(
    site: usize,
    match: rule_table.Match,
    status: u16,
    content_type: []const u8,
) bool {
    const rules = siteAt(site).rules;
    return match.index < rules.len and
        match.appliesTo(rules, .{ .status = status, .content_type = content_type });
}

fn writeKey(scratch: *Scratch, site: *const Site, request: *const Request) !?[]const u8 {
    const length_max = request.authority.length + request.target.len + "https://#".len + 64;
    return site.writeKey(request, try scratch.alloc(u8, length_max));
}

/// Build what the request parser would have produced. Returns null if a limit is exceeded.
fn parseRequest(scratch: *Scratch, site: *const Site, given: SiteRequest) !?Request {
    var request = Request{
        .scheme = given.scheme,
        .method = request_semantics.methodOf(given.method),
    };
    const lines = given.headers.lines;
    if (lines.len > header_count_max or given.authority.len > request.authority.bytes.len) {
        return null;
    }
    @memcpy(request.authority.bytes[0..given.authority.len], given.authority);
    request.authority.length = @intCast(given.authority.len);
    const target_buffer = try scratch.alloc(u8, given.target.len);
    request.target = dot_segments.remove(given.target, target_buffer) orelse return null;

    const table = try scratch.alloc(request_semantics.Header, lines.len);
    var offset: usize = 0;
    for (lines, table) |line, *entry| {
        const value_offset = offset + line.name.len + ": ".len;
        entry.* = .{
            .name_offset = @intCast(offset),
            .name_length = @intCast(line.name.len),
            .value_offset = @intCast(value_offset),
            .value_length = @intCast(line.value.len),
        };
        offset = value_offset + line.value.len + "\r\n".len;
    }
    request.head = .{
        .bytes = try given.headers.serialize(scratch),
        .method = given.method,
        .target = given.target,
        .is_encoded = true,
        .minor_version = 1,
        .headers = table,
    };
    request.indexHeaders();
    if (request.has(.content_length)) {
        request.content_length = char_scan.parseDecimal(request.value(.content_length)) orelse 0;
    }
    site.classifyCookies(&request);
    return request;
}

// -- Requests.

/// Return the request headers and cookies that have caused a miss with this reason code.
pub fn miss_causes(
    scratch: *Scratch,
    rules: Evaluated,
    request: Headers,
    reason_code: []const u8,
) ![]const u8 {
    const reason = Reason.parse(reason_code) orelse return "";
    var causes = Causes{};
    causes.addForReason(siteAt(rules.site), &try rules.decision(), request, reason);
    return try scratch.concat(&.{causes.text()});
}

/// Return which origins serve the request, as an index into the site's origin sets.
pub fn route_index(rules: Evaluated) !usize {
    return request_rules.routeIndex(&try rules.decision());
}

/// Return the target of the origin request. If it is cached, its query is the key's.
pub fn origin_target(
    scratch: *Scratch,
    rules: Evaluated,
    target: []const u8,
    key: []const u8,
    authority: []const u8,
    is_cached: bool,
) ![]const u8 {
    return request_rules.target(
        scratch,
        siteAt(rules.site),
        &try rules.decision(),
        target,
        key,
        authority,
        is_cached,
    );
}

/// Return the headers of the origin request, after the site's rules.
pub fn origin_headers(
    scratch: *Scratch,
    rules: Evaluated,
    planned: Headers,
    options: request_rules.HeaderOptions,
) !Headers {
    return request_rules.headers(
        scratch,
        siteAt(rules.site),
        &try rules.decision(),
        planned,
        options,
    );
}

// -- Responses.

/// Return the position in the rule table of the TTL rule that applies to a response.
pub fn find_ttl_row(
    scratch: *Scratch,
    rules: Evaluated,
    path: []const u8,
    status: u16,
    headers: Headers,
    now_s: i64,
) !?usize {
    const decision = try rules.decision();
    const found = try ttl.find(scratch, &decision, path, status, headers, now_s) orelse return null;
    for (decision.rules, 0..) |*rule, index| {
        if (rule.action == .ttl and &rule.action.ttl == found) return index;
    }
    unreachable;
}

/// Return whether the response to a background GET would be stored, and fresh on arrival.
pub fn would_cache(
    scratch: *Scratch,
    rules: Evaluated,
    request: CacheRequest,
    path: []const u8,
    response: types.Response,
    policy: *const types.Policy,
) !bool {
    const site, const decision = .{ siteAt(rules.site), try rules.decision() };
    var prepared = request;
    prepared.has_anonymous_address = true;
    var transformed = response;
    transformed.headers = (try response_rules.transform(scratch, site, &decision, prepared, .{
        .method = request.method,
        .path = path,
        .status = response.status,
        .headers = response.headers,
        .body_length = null,
        .now_s = response.response_time_s,
        .stored = null,
    })).evaluated;
    const outcome = try evaluation.evaluate(scratch, request.message, transformed, policy);
    return outcome == .store and
        outcome.store.entry.freshness.expiresS() > response.response_time_s;
}
