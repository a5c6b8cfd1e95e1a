//! A site's rules as a flat table, and their evaluation for one request.
//!
//! neuro/edge/sites/compiler.py turns the configuration into rows of conditions (condition.zig) and
//! one action (action.zig). The rows are tested once, in order, until one responds. There are no
//! loops, variables or allocations, so the cost is bounded by the length of the table. Python calls
//! the same function for `ctl explain`, dry runs and its own requests
//! (interface/site_functions.zig).

const std = @import("std");
const rules_action = @import("action.zig");
const challenge = @import("access/challenge.zig");
const condition = @import("condition.zig");
const cookieless = @import("access/cookieless.zig");
const cors = @import("cors.zig");
const redirect_query = @import("origin/redirect_query.zig");
const rules_path = @import("path.zig");
const memory_account = @import("../memory_account.zig");
const Address = @import("../net/remote_address.zig").Address;
const Exemption = @import("../http/caching/types.zig").Exemption;
const Limiter = @import("rate_limit.zig").Limiter;
const Location = @import("../net/geo_database.zig").Location;
const MemoryAccount = @import("../memory_account.zig").MemoryAccount;
const Overrides = @import("conditions/method_condition.zig").Overrides;
const Request = @import("../http/request_semantics.zig").Request;
const Writer = std.Io.Writer;

pub const rule_count_max = 32768;
pub const exception_count_max = 15;
/// Limit on the header lines that depend on the request, such as Location.
pub const response_lines_bytes_max = 24576;

pub const Rule = struct {
    when: condition.Clause,
    /// The rule does not apply if one of these matches.
    unless: []const condition.Clause,
    /// Of the rules with the same nonzero group, only the first that matches applies. If it is not
    /// certain that an origin parses the request as that rule does, the next applies too.
    group: u5,
    /// Bits that the caller of `evaluate` can skip rules by; see `Tag` in
    /// neuro/edge/sites/compiler.py.
    tags: u8,
    /// Whether the action runs only if the cache cannot serve the request.
    is_for_misses: bool,
    bypasses_cache: bool,
    /// How `unless` selects paths, if the rule bypasses the cache.
    exemption: Exemption,
    action: rules_action.Action,

    /// Test the request conditions. Returns `Match.exceptions`, or null if the rule does not apply.
    fn matchRequest(
        self: *const Rule,
        subject: *const condition.Subject,
    ) error{UnknownAddress}!?u15 {
        if (!try self.when.matchesRequest(subject)) return null;
        var exceptions: u15 = 0;
        for (self.unless, 0..) |*clause, index| {
            if (!try clause.matchesRequest(subject)) continue;
            if (!clause.testsResponse()) return null;
            exceptions |= @as(u15, 1) << @intCast(index);
        }
        return exceptions;
    }

    /// Whether a rule that matches does so however an origin parses the request.
    fn isCertain(self: *const Rule, subject: *const condition.Subject) bool {
        if (!self.when.isCertain(subject)) return false;
        if (!subject.overrides.is_read) return true;
        for (self.unless) |*clause| {
            if (clause.dependsOnOverride(subject)) return false;
        }
        return !self.when.dependsOnOverride(subject);
    }
};

/// A rule whose request conditions matched.
pub const Match = packed struct(u32) {
    index: u16,
    /// One bit for each clause of `unless` that now depends on the response alone.
    exceptions: u15,
    /// False if an origin may parse the request in a way that the rule does not match.
    is_certain: bool,

    pub fn testsResponse(self: Match, rules: []const Rule) bool {
        return self.exceptions != 0 or rules[self.index].when.testsResponse();
    }

    /// Whether the rule also applies to this response.
    pub fn appliesTo(self: Match, rules: []const Rule, response: condition.Response) bool {
        const rule = &rules[self.index];
        for (rule.unless, 0..) |*clause, index| {
            if (self.exceptions >> @intCast(index) & 1 != 0 and clause.matchesResponse(response)) {
                return false;
            }
        }
        return rule.when.matchesResponse(response);
    }
};

/// Changes to a response that keep prefetching safe; see proxy/prediction/browser_prefetch.zig.
pub const PrefetchEdits = packed struct {
    /// When the response makes the browser discard its prefetched pages.
    discards: enum(u2) { never, with_cookie, always } = .never,
    /// Whether that includes its prerendered pages.
    discards_prerenders: bool = false,
    removes_rules: bool = false,
    /// Whether a page may name the images of the next pages (proxy/prediction/image_preloads.zig).
    names_images: bool = false,
    prevents_storing: bool = false,

    /// The value of `Clear-Site-Data` that discards prefetched pages.
    const prefetch_cache = "\"prefetchCache\"";
    /// Followed by the escaped target of a page.
    pub const speculation_rules_path = "/.well-known/neurocache/next/";

    /// Return the value of `Clear-Site-Data`.
    pub fn clearedTypes(self: PrefetchEdits) []const u8 {
        if (!self.discards_prerenders) return prefetch_cache;
        return prefetch_cache ++ ", \"prerenderCache\"";
    }
};

/// The result of evaluating a site's rules. It points into the table, the request and the scratch
/// space of the evaluation.
pub const Decision = struct {
    rules: []const Rule = &.{},
    matches: []const Match = &.{},
    /// The response that a rule sends instead of the cache or an origin, and its additional lines.
    response: ?*const rules_action.Template = null,
    response_lines: []const u8 = "",
    bypasses_cache: bool = false,
    exemption: Exemption = .none,
    /// Whether an authentication server must allow the request before the cache lookup.
    needs_authorization: bool = false,
    /// Set if a challenge admits the request only for some kinds of response.
    cookieless: ?struct { kind: cookieless.Kind, challenge: *const rules_action.Challenge } = null,
    /// Whether the rules permit a peer redirect; see peer_redirect_safety.zig.
    permits_peer_redirect: bool = false,
    /// Set if the length of the request body is limited but not declared.
    body_limit: ?*const rules_action.BodyLimit = null,
    /// The origin request's target is `base_path`, then `rewritten` or the path, then the query.
    base_path: []const u8 = "",
    rewritten: []const u8 = "",
    /// The value of Access-Control-Allow-Origin, or empty.
    allowed_origin: []const u8 = "",
    prefetch_edits: PrefetchEdits = .{},
    removed_query: redirect_query.RemovedQuery = .{},

    /// Return the content of `response`: the first error page for it, or the template's own.
    pub fn responseContent(self: *const Decision) rules_action.Content {
        const template = self.response.?;
        if (!template.accepts_page) return template.content;
        var pages = self.actions(.error_page, .{
            .status = template.status,
            .content_type = template.content.media_type,
        });
        return if (pages.next()) |page| page.content else template.content;
    }

    /// Iterate over the actions of one kind whose rules match the request, and `response` if it is
    /// given.
    pub fn actions(
        self: *const Decision,
        comptime kind: ActionKind,
        response: ?condition.Response,
    ) ActionIterator(kind) {
        return .{ .rules = self.rules, .rest = self.matches, .response = response };
    }

    pub fn hasAction(self: *const Decision, comptime kind: ActionKind) bool {
        var all = self.actions(kind, null);
        return all.next() != null;
    }

    /// Whether the response belongs to an authenticated user, so that no cache may handle it.
    pub fn isForOneUser(self: *const Decision) bool {
        return self.needs_authorization and self.bypasses_cache;
    }

    /// Whether the request is a CORS preflight that the engine responds to, without an origin.
    pub fn handlesPreflight(self: *const Decision, request: *const Request) bool {
        return cors.isPreflight(request) and request.head.is_encoded and self.hasAction(.cors);
    }

    /// Copy what a later fetch and response need into one allocation. It still points into the
    /// table.
    pub fn createCopy(
        self: *const Decision,
        account: *MemoryAccount,
    ) error{OutOfMemory}!*const Decision {
        const bytes = account.allocate(self.copyBytes()) orelse return error.OutOfMemory;
        var block = std.heap.FixedBufferAllocator.init(bytes);
        const memory = block.allocator();
        const copy = try memory.create(Decision);
        copy.* = self.*;
        copy.response, copy.response_lines = .{ null, "" };
        copy.matches = try memory.dupe(Match, self.matches);
        copy.allowed_origin = try memory.dupe(u8, self.allowed_origin);
        copy.rewritten = try memory.dupe(u8, self.rewritten);
        copy.removed_query.key = try memory.dupe(u8, self.removed_query.key);
        copy.removed_query.sent_query = try memory.dupe(u8, self.removed_query.sent_query);
        return copy;
    }

    pub fn destroyCopy(self: *const Decision) void {
        memory_account.free(self);
    }

    fn copyBytes(self: *const Decision) usize {
        return @sizeOf(Decision) + self.matches.len * @sizeOf(Match) +
            self.allowed_origin.len + self.rewritten.len +
            self.removed_query.key.len + self.removed_query.sent_query.len;
    }
};

const ActionKind = std.meta.Tag(rules_action.Action);

fn ActionIterator(comptime kind: ActionKind) type {
    return struct {
        rules: []const Rule,
        rest: []const Match,
        response: ?condition.Response,

        pub fn next(self: *@This()) ?*const @FieldType(rules_action.Action, @tagName(kind)) {
            while (self.rest.len > 0) {
                const match = self.rest[0];
                self.rest = self.rest[1..];
                const action = &self.rules[match.index].action;
                if (action.* != kind) continue;
                if (self.response == null or match.appliesTo(self.rules, self.response.?)) {
                    return &@field(action, @tagName(kind));
                }
            }
            return null;
        }
    };
}

/// Working memory for one evaluation at a time.
pub const Scratch = struct {
    path: rules_path.Path,
    signed_prefix: rules_path.Path,
    overrides: Overrides,
    location: Location,
    matches: [rule_count_max]Match,
    /// A response whose content depends on the request.
    response: rules_action.Template,
    lines: [response_lines_bytes_max]u8,
    rewritten: [2 * rules_path.bytes_max]u8,
    temporary: [3 * rules_path.bytes_max]u8,
};

pub const Input = struct {
    /// Its target has no dot segments. Authentication rules remove headers from it.
    request: *Request,
    /// The request's cache key.
    key: []const u8,
    /// If null, rules with a network condition are skipped.
    address: ?*const Address,
    /// If null, rules with a country or ASN condition are skipped.
    location: ?Location = .{},
    /// If null, every challenge counts as passed.
    challenge_issuer: ?challenge.Issuer = null,
    /// If null, nothing is counted and no rate limit rejects.
    limiter: ?*const Limiter,
    now_s: u64,
    /// Rules that have one of these tags are skipped.
    skipped_tags: u8 = 0,
};

/// The request's URL, or one that a rule builds from it, exceeds a limit.
pub const Error = error{UrlTooLong};

pub const Evaluation = struct {
    decision: Decision = .{},
    subject: condition.Subject = undefined,
    limiter: ?*const Limiter = null,
    challenge_issuer: ?challenge.Issuer = null,
    now_s: u64 = 0,
    scratch: *Scratch = undefined,
    /// Actions write `Decision.response_lines` here before they respond.
    lines: Writer = undefined,

    /// Test all `rules` against the request and run the actions, except those for misses.
    pub fn evaluate(
        self: *Evaluation,
        rules: []const Rule,
        input: Input,
        scratch: *Scratch,
    ) Error!void {
        self.decision = .{ .rules = rules, .matches = scratch.matches[0..0] };
        if (rules.len == 0) return;
        try self.prepare(input, scratch);
        var closed_groups: u32 = 0;
        for (rules, 0..) |*rule, index| {
            if (rule.tags & input.skipped_tags != 0 or closed_groups >> rule.group & 1 != 0) {
                continue;
            }
            const exceptions = (rule.matchRequest(&self.subject) catch continue) orelse {
                self.recordExemption(rule);
                continue;
            };
            if (!rule.is_for_misses and !try self.run(rule)) continue;
            const is_certain = rule.isCertain(&self.subject);
            if (rule.group != 0 and is_certain) closed_groups |= @as(u32, 1) << rule.group;
            if (rule.bypasses_cache) self.decision.bypasses_cache = true;
            scratch.matches[self.decision.matches.len] = .{
                .index = @intCast(index),
                .exceptions = exceptions,
                .is_certain = is_certain,
            };
            self.decision.matches.len += 1;
            if (self.decision.response != null) return;
        }
    }

    /// Run the actions for misses of the rules that matched, unless a rule has responded.
    pub fn evaluateMiss(self: *Evaluation) Error!void {
        for (self.decision.matches) |match| {
            if (self.decision.response != null) return;
            const rule = &self.decision.rules[match.index];
            if (rule.is_for_misses) _ = try self.run(rule);
        }
        if (self.decision.response != null) return;
        const admitted = self.decision.cookieless orelse return;
        admitted.challenge.limitCookieless(self) catch return error.UrlTooLong;
    }

    /// End the evaluation with a response, which gets the header lines written to `lines`.
    pub fn respond(self: *Evaluation, template: *const rules_action.Template) void {
        self.decision.response = template;
        self.decision.response_lines = self.lines.buffered();
    }

    /// Respond with a 429 `template` unless `wait_ns` is 0. Source: RFC 6585 section 4.
    pub fn rejectFor(
        self: *Evaluation,
        wait_ns: u64,
        template: *const rules_action.Template,
    ) Writer.Error!void {
        if (wait_ns == 0) return;
        try self.lines.print("Retry-After: {d}\r\n", .{(wait_ns - 1) / std.time.ns_per_s + 1});
        self.respond(template);
    }

    /// Note it if only the exceptions of a bypass rule have kept it from applying.
    fn recordExemption(self: *Evaluation, rule: *const Rule) void {
        if (rule.exemption == .none or self.decision.exemption == .extension) return;
        const is_exempt = rule.when.matchesRequest(&self.subject) catch true;
        if (is_exempt) self.decision.exemption = rule.exemption;
    }

    fn run(self: *Evaluation, rule: *const Rule) Error!bool {
        return rule.action.run(self) catch error.UrlTooLong;
    }

    fn prepare(self: *Evaluation, input: Input, scratch: *Scratch) Error!void {
        const target = input.request.target;
        if (target.len > rules_path.bytes_max) return error.UrlTooLong;
        scratch.path.normalize(std.mem.sliceTo(target, '?'));
        scratch.overrides = .{};
        scratch.location = input.location orelse .{};
        self.subject = .{
            .request = input.request,
            .path = &scratch.path,
            .query = queryOf(target),
            .key_query = std.mem.trimEnd(u8, queryOf(input.key), "#"),
            .address = input.address,
            .location = if (input.location == null) null else &scratch.location,
            .scratch = &scratch.temporary,
            .overrides = &scratch.overrides,
        };
        self.limiter = input.limiter;
        self.challenge_issuer = input.challenge_issuer;
        self.now_s = input.now_s;
        self.scratch = scratch;
        self.lines = .fixed(&scratch.lines);
    }
};

/// Return the query of a URL without its `?`.
pub fn queryOf(url: []const u8) []const u8 {
    return url[1 + (std.mem.indexOfScalar(u8, url, '?') orelse return "") ..];
}

/// Check the limits that `Match` relies on.
pub fn validate(rules: []const Rule) error{Invalid}!void {
    if (rules.len > rule_count_max) return error.Invalid;
    for (rules) |rule| {
        if (rule.unless.len > exception_count_max) return error.Invalid;
    }
}
