//! The pure functions that Python calls, so that each HTTP rule is implemented only once.
//!
//! The functions that are defined here only adapt arguments and results; they contain no rule.

const std = @import("std");
const cache_control = @import("../http/caching/cache_control.zig");
const caching_reply = @import("../http/caching/reply.zig");
const causes = @import("../access_log/causes.zig");
const classification = @import("../http/classification.zig");
const content_security = @import("../http/content_security.zig");
const date = @import("../http/date.zig");
const date_rebase = @import("../http/proxying/date_rebase.zig");
const digest = @import("../http/caching/digest.zig");
const dot_segments = @import("../http/dot_segments.zig");
const entity_tag = @import("../http/caching/entity_tag.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const freshness = @import("../http/caching/freshness.zig");
const header_classes = @import("../http/proxying/header_classes.zig");
const metadata = @import("../http/caching/metadata.zig");
const name_words = @import("../http/proxying/name_words.zig");
const origin_tls = @import("../tls/origin_tls.zig");
const page_content = @import("../rules/origin/page_content.zig");
const peers_sources = @import("../fetch/peers/sources.zig");
const request_rules = @import("../rules/origin/request_rules.zig");
const s3 = @import("../upstream/s3.zig");
const sensitive_urls = @import("../rules/sensitive_urls.zig");
const sharing = @import("../http/caching/sharing.zig");
const tags = @import("../http/caching/tags.zig");
const trace_context = @import("../http/trace_context.zig");
const trial_handshake = @import("../tls/trial_handshake.zig");
const Pattern = @import("../rules/wildcard.zig").Pattern;
const validation = @import("../http/caching/validation.zig");
const vary = @import("../http/caching/vary.zig");
const published_urls = @import("../shared/publishing/published_urls.zig");
const wildcard = @import("../rules/wildcard.zig");
const Headers = @import("../http/headers.zig").Headers;
const Scratch = @import("../http/scratch.zig").Scratch;

// -- Caching decisions.

pub const build_reply = caching_reply.build;
pub const collapse_key = request_rules.collapseKey;
pub const is_static_type = sharing.isStaticType;
pub const has_csp_nonce = content_security.hasNonce;
pub const list_causes = causes.list;
pub const suggest_for_causes = causes.suggest;
pub const parse_age = freshness.parseAge;
pub const entity_tag_of = entity_tag.of;
pub const not_modified_headers = validation.notModifiedHeaders;
pub const selecting_values = vary.selectingValues;

/// The known cache directives of a response, and the header that they are from.
const DirectiveList = struct {
    source: []const u8,
    /// Also considers unknown directives.
    is_empty: bool,
    members: []const Directive,
};

const Directive = struct { name: cache_control.Name, seconds: u32 };

/// Return the directives of the first valid header in `targets`, or else of Cache-Control.
pub fn response_directives(
    scratch: *Scratch,
    headers: Headers,
    targets: vary.Names,
) !DirectiveList {
    const directives = try cache_control.ofResponse(scratch, headers, targets);
    var members: std.ArrayList(Directive) = .empty;
    for (std.enums.values(cache_control.Name)) |name| try scratch.append(&members, .{
        .name = name,
        .seconds = directives.seconds(name) orelse continue,
    });
    return .{
        .source = directives.source,
        .is_empty = directives.is_empty,
        .members = members.items,
    };
}

/// Return the lifetime in seconds that a response states, if any.
pub fn explicit_lifetime(
    scratch: *Scratch,
    headers: Headers,
    targets: vary.Names,
    now_s: i64,
) !?u32 {
    const directives = try cache_control.ofResponse(scratch, headers, targets);
    return freshness.explicitLifetimeS(headers, &directives, now_s);
}

/// Return a stored response's header lines with the dates that a client would get.
pub fn rebase_dates(
    scratch: *Scratch,
    head: []const u8,
    body_length: u64,
    born_s: u32,
) ![]const u8 {
    if (body_length <= date_rebase.moved_body_bytes) return head;
    const copy = try scratch.concat(&.{head});
    date_rebase.move(copy, born_s, born_s);
    return copy;
}

const StatusClasses = struct {
    is_heuristic: bool,
    is_server_failure: bool,
    is_gateway_failure: bool,
};

/// Return whether a status is cacheable by default, and which kind of failure it is.
pub fn classify_status(status: u16) StatusClasses {
    return .{
        .is_heuristic = classification.isHeuristicallyCacheable(status),
        .is_server_failure = classification.isServerFailure(status),
        .is_gateway_failure = classification.isGatewayFailure(status),
    };
}

// -- Headers and URLs that identify a client.

pub const is_client_claim = forwarding.isClientClaim;
pub const is_proxy_header = header_classes.isProxyHeader;
pub const identifies_client = header_classes.identifiesClient;
pub const may_be_credential = name_words.mayBeCredential;
pub const find_url_secret = sensitive_urls.find;
pub const find_parameter_secret = sensitive_urls.findInParameter;

// -- Buckets, for `doctor` and `ctl explain`.

pub const find_s3_key = s3.findKey;
pub const find_s3_error_code = s3.findErrorCode;
pub const sign_s3_request = s3.signRequest;

// -- TLS, so that Python's checks agree with the engine's handshakes.

pub const find_origin_distrust = origin_tls.findDistrust;
pub const find_handshake_failure = trial_handshake.findFailure;

// -- Syntax.

pub const encode_metadata = metadata.encode;
pub const decode_metadata = metadata.decode;
pub const parse_date = date.parseSigned;
pub const is_tag = tags.isTag;
pub const parse_tags = tags.parseTags;
pub const find_digest = digest.find;
pub const find_trace_parent = trace_context.findParent;

/// Format a Unix time as an HTTP date. Source: RFC 9110 section 5.6.7.
pub fn format_date(scratch: *Scratch, time_s: i64) ![]const u8 {
    const text = try scratch.alloc(u8, date.imf_length);
    date.formatSigned(text[0..date.imf_length], time_s);
    return text;
}

/// Remove the `.` and `..` segments from a request target. Source: RFC 3986 section 5.2.4.
pub fn remove_dot_segments(scratch: *Scratch, target: []const u8) ![]const u8 {
    return dot_segments.remove(target, try scratch.alloc(u8, target.len)).?;
}

/// Whether one of the patterns matches all of `text`.
pub fn matches_wildcard(text: []const u8, patterns: []const wildcard.Pattern) bool {
    return wildcard.matchesAny(patterns, .exact, text);
}

/// Return the rendezvous hash score of each node for a cache key.
pub fn rendezvous_scores(scratch: *Scratch, nodes: []const u16, key: []const u8) ![]const u64 {
    const scores = try scratch.alloc(u64, nodes.len);
    for (scores, nodes) |*score, node| score.* = peers_sources.scoreOf(node, key);
    return scores;
}

/// Return the `listed` member of a `Publication` for these request targets.
pub fn hash_targets(scratch: *Scratch, targets: []const []const u8) ![]const u8 {
    const hashes = try scratch.alloc(u64, targets.len);
    for (targets, hashes) |target, *hash| hash.* = published_urls.hashTarget(target) orelse 0;
    return std.mem.sliceAsBytes(hashes);
}

/// Return a hash of a page's form fields, except those whose name is in `ignored`.
pub fn hash_form_fields(page: []const u8, ignored: []const Pattern) u64 {
    return page_content.hashFields(page, ignored) orelse 0;
}
