//! What a site rule does to a request that matches its conditions.
//!
//! neuro/edge/sites/compiler.py builds the actions from the configuration.

const std = @import("std");
const challenge = @import("access/challenge.zig");
const char_scan = @import("../http/char_scan.zig");
const cookieless = @import("access/cookieless.zig");
const cors = @import("cors.zig");
const header_edit = @import("origin/header_edit.zig");
const http_headers = @import("../http/headers.zig");
const location_rewrite = @import("../http/proxying/location_rewrite.zig");
const navigation_retry = @import("access/navigation_retry.zig");
const rate_limit = @import("rate_limit.zig");
const request_buffering = @import("request_buffering.zig");
const signed_url = @import("access/signed_url.zig");
const classification = @import("../http/classification.zig");
const ttl = @import("origin/ttl.zig");
const url_template = @import("url_template.zig");
const Evaluation = @import("rule_table.zig").Evaluation;
const PathPattern = @import("path_pattern.zig").PathPattern;
const Pattern = @import("wildcard.zig").Pattern;
const Request = @import("../http/request_semantics.zig").Request;
const Sha256 = std.crypto.hash.sha2.Sha256;
const Error = std.Io.Writer.Error;

/// Why the engine responds by itself, without a site rule. Python numbers the reasons of the rules
/// after these.
pub const BuiltInReason = enum(u8) {
    prefetch_declined,
    speculation_rules,
    unknown_host,
    not_encoded,
    object_api,
    retry_page,
};

/// A response that the engine sends without the cache or an origin.
pub const Template = struct {
    status: u16,
    /// A `BuiltInReason`, or a later index of `SYNTHETIC_REASONS` (telemetry/access_records.py).
    reason: u8,
    /// Header lines, without Date, Content-Length and Content-Type.
    lines: []const u8,
    content: Content,
    /// Whether one of the site's error pages may replace the content.
    accepts_page: bool,
};

pub const Content = struct { media_type: []const u8, body: []const u8 };

pub const Action = union(enum) {
    /// Only record the match.
    none,

    // These respond to the request, or let it pass.
    respond: Template,
    redirect_to_https: Template,
    redirect: Redirect,
    rate_limit: RateLimit,
    password: Password,
    signature: Signature,
    challenge: Challenge,
    forward_auth: ForwardAuth,
    remove_identity: RemoveIdentity,
    preflight: Preflight,
    body_limit: BodyLimit,

    // These apply only to misses; see fetch/client_limit.zig and fetch/body_forwarding.zig.
    in_flight_limit: struct { count_max: u64 },
    request_buffering: struct { mode: request_buffering.Mode },

    // These change the origin request.
    rewrite: Rewrite,
    route: Route,
    request_headers: header_edit.Edit,

    // These change the origin's response before it is stored; see origin/response_rules.zig.
    storage_headers: header_edit.Edit,
    ttl: ttl.Rule,

    // These change the response when it is sent; see response_headers.zig.
    headers: HeaderEdit,
    cors: cors.Policy,
    error_page: ErrorPage,

    /// Carry out the action. Returns false if the rule turns out not to apply.
    pub fn run(self: *const Action, evaluation: *Evaluation) Error!bool {
        const request = evaluation.subject.request;
        switch (self.*) {
            .none,
            .in_flight_limit,
            .request_buffering,
            .request_headers,
            .storage_headers,
            .ttl,
            .headers,
            .error_page,
            => {},
            .cors => |*policy| evaluation.decision.allowed_origin = policy.allowedOrigin(request),
            .respond => |*template| evaluation.respond(withholdContent(template, evaluation)),
            .redirect_to_https => |*template| {
                // The port stays, because every listener speaks both protocols.
                try evaluation.lines.print("Location: https://{s}{s}\r\n", .{
                    request.authority.slice(),
                    request.target,
                });
                evaluation.respond(template);
            },
            inline else => |*action| return action.run(evaluation),
        }
        return true;
    }
};

pub const HeaderEdit = struct {
    /// Lowercase names of the headers to remove, including those that `lines` sets.
    remove: []const Pattern,
    /// Lowercase names that no pattern removes.
    protected: []const Pattern,
    lines: []const u8,
    /// Whether `lines` is only a default: if a header matches `remove`, nothing changes.
    is_default: bool,
};

pub const ErrorPage = struct {
    /// Which of an origin's responses the page replaces, besides those of the node.
    replaces: enum { none, gateway_failures, all },
    content: Content,

    pub fn replacesOrigin(self: *const ErrorPage, status: u16) bool {
        return self.replaces == .all or
            (self.replaces == .gateway_failures and classification.isGatewayFailure(status));
    }
};

const Redirect = struct {
    from: PathPattern,
    /// The target up to its fragment, which is empty or starts with `#`.
    to: []const u8,
    fragment: []const u8,
    keeps_query: bool,
    response: Template,
    traversal: Template,

    fn run(self: *const Redirect, evaluation: *Evaluation) Error!bool {
        const subject = &evaluation.subject;
        const captures = self.from.capture(subject.path) orelse return false;
        if (try url_template.isTraversal(self.to, &captures, subject.scratch)) {
            evaluation.respond(&self.traversal);
            return true;
        }
        const out = &evaluation.lines;
        try out.writeAll("Location: ");
        const start = out.end;
        try url_template.expand(out, self.to, &captures);
        const has_query = std.mem.indexOfScalar(u8, self.to, '?') != null;
        // A client that has followed this redirect has its own parameters after the target's.
        const has_followed = self.keeps_query and has_query and
            startsOwnUrl(subject.request, out.buffer[start..out.end]);
        const query = signed_url.withoutSignature(subject.query, subject.scratch);
        if (self.keeps_query and query.len > 0) {
            try out.writeByte(if (has_query) '&' else '?');
            try out.writeAll(query);
        }
        if (has_followed or isOwnUrl(subject.request, out.buffer[start..out.end])) {
            out.end = 0;
            return false; // A redirect would loop.
        }
        try url_template.expand(out, self.fragment, &captures);
        try out.writeAll("\r\n");
        evaluation.respond(&self.response);
        return true;
    }

    fn isOwnUrl(request: *const Request, location: []const u8) bool {
        return std.mem.eql(u8, withoutOwnOrigin(request, location), request.target);
    }

    /// Whether the request is for `location`, possibly with further parameters.
    fn startsOwnUrl(request: *const Request, location: []const u8) bool {
        const target = withoutOwnOrigin(request, location);
        const rest = std.mem.cutPrefix(u8, request.target, target) orelse return false;
        return rest.len == 0 or rest[0] == '&';
    }

    fn withoutOwnOrigin(request: *const Request, location: []const u8) []const u8 {
        var rest = location;
        for ([_][]const u8{ @tagName(request.scheme), "://", request.authority.slice() }) |part| {
            rest = std.mem.cutPrefix(u8, rest, part) orelse return location;
        }
        return rest;
    }
};

const RateLimit = struct {
    limits: []const rate_limit.Limit,
    response: Template,

    fn run(self: *const RateLimit, evaluation: *Evaluation) Error!bool {
        // The preflight costs no more than a 429, which the browser would hide from the script.
        if (evaluation.decision.handlesPreflight(evaluation.subject.request)) return true;
        const limiter = evaluation.limiter orelse return true;
        try evaluation.rejectFor(limiter.take(self.limits), &self.response);
        return true;
    }
};

/// HTTP basic authentication with one name and password. Source: RFC 7617.
const Password = struct {
    /// SHA-256 of the base64 credentials.
    digest: [Sha256.digest_length]u8,
    challenge: Template,
    /// The limit on wrong passwords.
    guesses: RateLimit,

    const authorization = http_headers.staticNames(&.{"authorization"});

    fn run(self: *const Password, evaluation: *Evaluation) Error!bool {
        const request = evaluation.subject.request;
        const credentials = basicCredentials(request) orelse {
            evaluation.respond(&self.challenge);
            return true;
        };
        var digest: [Sha256.digest_length]u8 = undefined;
        Sha256.hash(credentials, &digest, .{});
        const is_right = std.crypto.timing_safe.eql(@TypeOf(digest), digest, self.digest);
        // The right password is limited too. Otherwise the status would reveal it at any rate.
        if (evaluation.limiter) |limiter| {
            const limits = self.guesses.limits;
            const wait = if (is_right) limiter.findWait(limits) else limiter.take(limits);
            try evaluation.rejectFor(wait, &self.guesses.response);
        }
        if (evaluation.decision.response != null) return true;
        // The site's password is not for the cache, a peer or the origin.
        if (is_right) request.remove(authorization) else evaluation.respond(&self.challenge);
        return true;
    }

    fn basicCredentials(request: *const Request) ?[]const u8 {
        if (!request.has(.authorization) or request.isRepeated(.authorization)) return null;
        const value = request.value(.authorization);
        const scheme = std.mem.sliceTo(value, ' ');
        if (char_scan.equalsIgnoringCase(scheme, "basic")) {
            return char_scan.trim(value[scheme.len..]);
        }
        return null;
    }
};

const Signature = struct {
    keys: []const signed_url.Key,
    /// One response for each `signed_url.Failure`.
    failures: [std.enums.values(signed_url.Failure).len]Template,

    fn run(self: *const Signature, evaluation: *Evaluation) Error!bool {
        const subject = &evaluation.subject;
        const url = signed_url.Url{
            .authority = subject.request.authority.slice(),
            .path = subject.path,
            .query = subject.query,
        };
        const verdict = signed_url.verify(
            self.keys,
            url,
            evaluation.now_s,
            subject.scratch,
            &evaluation.scratch.signed_prefix,
        );
        if (verdict) |failure| {
            evaluation.respond(&self.failures[@backingInt(failure)]);
        }
        return true;
    }
};

/// Return `template`, or its replacement if the client lacks the pass that its content requires.
fn withholdContent(template: *const Template, evaluation: *Evaluation) *const Template {
    const admitted = evaluation.decision.cookieless orelse return template;
    const content = template.content;
    if (content.body.len == 0 or admitted.kind.permitsType(content.media_type)) return template;
    const empty = &evaluation.scratch.response;
    const keeps_head = admitted.kind.needsOnlyHead(template.status);
    empty.* = if (keeps_head) template.* else admitted.challenge.pages[0];
    empty.content, empty.accepts_page = .{ .{ .media_type = "", .body = "" }, false };
    return empty;
}

/// Admits clients that have a pass, and sends a puzzle to the others; see challenge.zig.
pub const Challenge = struct {
    policy: challenge.Policy,
    /// Admits clients without JavaScript after a wait. The limits are for each and for all of them.
    fallback: ?struct { wait_s: u32, limits: [2]rate_limit.Limit },
    /// Set if cached pages need no pass. Their subresources and scripts cannot show a puzzle.
    admits_subresources: bool,
    /// The limits on those, and on the misses of cookieless.zig: for each client and for all.
    subresource_limits: [2]rate_limit.Limit,
    pages: [navigation_retry.Mode.count]Template,
    too_many: Template,

    fn run(self: *const Challenge, evaluation: *Evaluation) Error!bool {
        const gate = challenge.Gate{
            .issuer = evaluation.challenge_issuer orelse return true,
            .policy = &self.policy,
            .request = evaluation.subject.request,
            .address = evaluation.subject.address orelse &.{},
            .limiter = evaluation.limiter,
            .now_s = evaluation.now_s,
        };
        if (gate.usePass()) |wait_ns| {
            try evaluation.rejectFor(wait_ns, &self.too_many);
            return true;
        }
        if (self.admitsSubresource(evaluation)) return true;
        const waited_s = gate.findWaitedS();
        if (waited_s != null and self.admitsAfter(waited_s.?, evaluation)) return true;
        if (cookieless.Kind.of(gate.request)) |kind| {
            evaluation.decision.cookieless = .{ .kind = kind, .challenge = self };
            return true;
        }
        if (waited_s == null) try gate.writePuzzle(&evaluation.lines);
        const wait_s = if (self.fallback) |fallback| fallback.wait_s else null;
        try navigation_retry.writeLines(&evaluation.lines, gate.request, wait_s);
        evaluation.respond(&self.pages[@backingInt(navigation_retry.Mode.of(gate.request))]);
        return true;
    }

    /// Count a miss that `run` has admitted as a request without cookies.
    pub fn limitCookieless(self: *const Challenge, evaluation: *Evaluation) Error!void {
        const limiter = evaluation.limiter orelse return;
        try evaluation.rejectFor(limiter.take(&self.subresource_limits), &self.too_many);
    }

    fn admitsSubresource(self: *const Challenge, evaluation: *const Evaluation) bool {
        if (!self.admits_subresources) return false;
        const request = evaluation.subject.request;
        if (navigation_retry.isNavigation(request)) return false;
        if (!navigation_retry.isSameOrigin(request)) return false;
        return (evaluation.limiter orelse return true).take(&self.subresource_limits) == 0;
    }

    fn admitsAfter(self: *const Challenge, waited_s: u64, evaluation: *const Evaluation) bool {
        const fallback = self.fallback orelse return false;
        if (waited_s < fallback.wait_s) return false;
        return (evaluation.limiter orelse return true).take(&fallback.limits) == 0;
    }
};

/// Requires the consent of an authentication server; see fetch/drivers/forward_auth.zig.
pub const ForwardAuth = struct {
    /// The server's index in `FetchSettings.routes`, and the target of the requests to it.
    origin_set: u16,
    target: []const u8,
    /// The headers of the server's response that the origin receives.
    copied: http_headers.NameSet,
    traversal: Template,

    fn run(self: *const ForwardAuth, evaluation: *Evaluation) Error!bool {
        // With a hidden `..`, the server could allow another path than the origin serves.
        if (evaluation.subject.path.has_parent) evaluation.respond(&self.traversal);
        evaluation.decision.needs_authorization = true;
        return true;
    }
};

/// Removes the request headers that only an authentication server may set.
const RemoveIdentity = struct {
    names: []const []const u8,

    fn run(self: *const RemoveIdentity, evaluation: *Evaluation) Error!bool {
        evaluation.subject.request.remove(self);
        return false; // Nothing is left to do, so the row need not be among the matches.
    }

    /// CGI and PHP turn punctuation into `_`, so `Remote_User` must count as `Remote-User`.
    pub fn has(self: *const RemoveIdentity, name: []const u8) bool {
        for (self.names) |listed| {
            if (listed.len != name.len) continue;
            for (listed, name) |left, right| {
                if (fold(left) != fold(right)) break;
            } else return true;
        }
        return false;
    }

    fn fold(byte: u8) u8 {
        return if (std.ascii.isAlphanumeric(byte)) std.ascii.toLower(byte) else '_';
    }
};

const Preflight = struct {
    methods: cors.Allowed,
    headers: cors.Allowed,
    max_age_s: u64,
    response: Template,

    fn run(self: *const Preflight, evaluation: *Evaluation) Error!bool {
        const request = evaluation.subject.request;
        if (!cors.isPreflight(request)) return false;
        if (evaluation.decision.allowed_origin.len > 0) {
            const out = &evaluation.lines;
            try self.methods.write(
                out,
                "Access-Control-Allow-Methods",
                request,
                "access-control-request-method",
            );
            try self.headers.write(
                out,
                "Access-Control-Allow-Headers",
                request,
                "access-control-request-headers",
            );
            try out.print("Access-Control-Max-Age: {d}\r\n", .{self.max_age_s});
        }
        evaluation.respond(&self.response);
        return true;
    }
};

/// Rejects a declared length at once. downstream/request_body.zig enforces the limit on the others.
pub const BodyLimit = struct {
    bytes_max: u64,
    response: Template,

    fn run(self: *const BodyLimit, evaluation: *Evaluation) Error!bool {
        const request = evaluation.subject.request;
        const limit = &evaluation.decision.body_limit;
        if (request.is_chunked) {
            if (limit.* == null or self.bytes_max < limit.*.?.bytes_max) limit.* = self;
        } else if (request.content_length > self.bytes_max) {
            evaluation.respond(&self.response);
        }
        return true;
    }
};

const Rewrite = struct {
    from: PathPattern,
    to: []const u8,
    /// Set if the rule replaces one prefix by another, which is reversed in Location.
    prefixes: ?location_rewrite.Prefixes,
    traversal: Template,

    fn run(self: *const Rewrite, evaluation: *Evaluation) Error!bool {
        const captures = self.from.capture(evaluation.subject.path) orelse return false;
        if (try url_template.isTraversal(self.to, &captures, evaluation.subject.scratch)) {
            evaluation.respond(&self.traversal);
            return true;
        }
        var out = std.Io.Writer.fixed(&evaluation.scratch.rewritten);
        try url_template.expand(&out, self.to, &captures);
        evaluation.decision.rewritten = out.buffered();
        return true;
    }
};

/// Sends the request to other origins, which the rule's position in the table identifies.
const Route = struct {
    paths: []const PathPattern,
    base_path: []const u8,
    traversal: Template,

    fn run(self: *const Route, evaluation: *Evaluation) Error!bool {
        // A hidden `..` could leave the part of the origin that the route exposes.
        if (evaluation.subject.path.has_parent) evaluation.respond(&self.traversal);
        evaluation.decision.base_path = self.base_path;
        if (evaluation.decision.rewritten.len == 0) try self.normalizePath(evaluation);
        return true;
    }

    /// If the path matches only after normalization, spell it as the pattern does. The origin might
    /// otherwise read it as a path that the route does not expose.
    fn normalizePath(self: *const Route, evaluation: *Evaluation) Error!void {
        const path = evaluation.subject.path;
        if (path.is_unambiguous or !std.mem.startsWith(u8, path.raw, "/")) return;
        for (self.paths) |*pattern| {
            if (pattern.matches(.literal, path)) return;
        }
        for (self.paths) |*pattern| {
            const captures = pattern.capture(path) orelse continue;
            var out = std.Io.Writer.fixed(&evaluation.scratch.rewritten);
            for (pattern.written.parts, 0..) |part, index| {
                try out.writeAll(part);
                if (index < captures.len) try out.writeAll(captures[index]);
            }
            evaluation.decision.rewritten = out.buffered();
            return;
        }
    }
};
