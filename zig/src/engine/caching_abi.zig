//! C ABI of the HTTP caching rules: `nc_caching_call` in include/neurocache.h.
//!
//! Every public declaration of `rules` and of origin_rules_abi.zig can be called by its name. The
//! functions that are defined here only adapt arguments and results for Python; they contain no
//! rule.

const std = @import("std");
const abi_values = @import("abi_values.zig");
const cache_control = @import("../http/caching/cache_control.zig");
const causes = @import("../access_log/causes.zig");
const content_security = @import("../http/content_security.zig");
const date = @import("../http/date.zig");
const date_rebase = @import("../http/proxying/date_rebase.zig");
const entity_tag = @import("../http/caching/entity_tag.zig");
const evaluation = @import("../http/caching/evaluation.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const header_classes = @import("../http/proxying/header_classes.zig");
const freshness = @import("../http/caching/freshness.zig");
const http_headers = @import("../http/headers.zig");
const invalidation = @import("../http/caching/invalidation.zig");
const location_rewrite = @import("../http/proxying/location_rewrite.zig");
const metadata = @import("../http/caching/metadata.zig");
const name_words = @import("../http/proxying/name_words.zig");
const peers_sources = @import("../fetch/peers/sources.zig");
const range = @import("../http/caching/range.zig");
const request_plan = @import("../http/caching/request_plan.zig");
const reuse = @import("../http/caching/reuse.zig");
const s3 = @import("../upstream/s3.zig");
const sensitive_urls = @import("../rules/sensitive_urls.zig");
const sharing = @import("../http/caching/sharing.zig");
const staleness_budget = @import("../fetch/learning/staleness_budget.zig");
const classification = @import("../http/classification.zig");
const storability = @import("../http/caching/storability.zig");
const structured_fields = @import("../http/structured_fields.zig");
const tags = @import("../http/caching/tags.zig");
const types = @import("../http/caching/types.zig");
const validation = @import("../http/caching/validation.zig");
const variant_placement = @import("../http/caching/variant_placement.zig");
const vary = @import("../http/caching/vary.zig");
const trace_context = @import("../http/trace_context.zig");
const Headers = http_headers.Headers;
const Scratch = @import("../http/scratch.zig").Scratch;
const Status = @import("../slab/slab_abi.zig").Status;
const Value = abi_values.Value;

const Names = []const []const u8;

const rules = struct {
    // -- Decisions.
    pub const evaluate = evaluation.evaluate;
    pub const evaluate_update = evaluation.evaluateUpdate;
    pub const find_bypass_reason = reuse.findBypassReason;
    pub const rendezvous_score = peers_sources.scoreOf;
    pub const dry_run = @import("dry_run.zig").run;
    pub const plan_request = request_plan.decide;
    pub const may_send_validators = request_plan.maySendValidators;
    pub const build_reply = @import("../http/caching/reply.zig").build;
    pub const find_trace_parent = trace_context.findParent;
    pub const decide_on_failure = reuse.decideOnFailure;
    pub const find_invalidation = invalidation.find;
    pub const resolve_same_origin = invalidation.resolveSameOrigin;
    pub const find_url_secret = sensitive_urls.find;
    pub const find_parameter_secret = sensitive_urls.findInParameter;
    pub const is_eligible_for_staleness_budget = staleness_budget.coversResponse;
    pub const is_static_type = sharing.isStaticType;
    pub const has_csp_nonce = content_security.hasNonce;
    pub const may_be_credential = name_words.mayBeCredential;
    pub const list_causes = causes.list;
    pub const suggest_for_causes = causes.suggest;

    pub fn decide_storability(
        scratch: *Scratch,
        context: storability.Context,
        status: u16,
        headers: Headers,
        targets: Names,
    ) !types.Decision {
        return storability.decide(
            context,
            status,
            headers,
            &try cache_control.ofResponse(scratch, headers, targets),
        );
    }

    // -- Buckets, for `doctor` and `ctl explain`.
    pub const find_s3_key = s3.findKey;
    pub const find_s3_error_code = s3.findErrorCode;
    pub const sign_s3_request = s3.signRequest;

    // -- TLS, so that Python's checks agree with the engine's handshakes.
    pub const find_origin_distrust = @import("../tls/origin_tls.zig").findDistrust;
    pub const find_handshake_failure = @import("../tls/trial_handshake.zig").findFailure;

    // -- Freshness.
    pub const parse_age = freshness.parseAge;
    pub const with_date = freshness.withDate;

    pub fn compute_freshness(
        scratch: *Scratch,
        request: types.Request,
        response: types.Response,
        policy: *const types.Policy,
    ) !freshness.Freshness {
        return freshness.compute(
            scratch,
            request,
            response,
            &try cache_control.ofResponse(scratch, response.headers, policy.targets),
            policy,
        );
    }

    pub fn explicit_lifetime(
        scratch: *Scratch,
        headers: Headers,
        targets: Names,
        now_s: i64,
    ) !?u32 {
        return freshness.explicitLifetimeS(
            headers,
            &try cache_control.ofResponse(scratch, headers, targets),
            now_s,
        );
    }

    // -- Validation and ranges.
    pub const entity_tag_of = entity_tag.of;
    pub const are_weakly_equal = entity_tag.areWeaklyEqual;
    pub const are_strongly_equal = entity_tag.areStronglyEqual;
    pub const not_modified_headers = validation.notModifiedHeaders;
    pub const preconditions = validation.preconditions;
    pub const matches_head = validation.matchesHead;
    pub const merge = validation.merge;
    pub const parse_content_range = range.ContentRange.parse;

    pub fn may_update(stored: Headers, response: Headers, now_s: i64) types.Decision {
        return validation.mayUpdate(.of(stored, now_s), .of(response, now_s));
    }

    pub fn is_not_modified(request: Headers, stored: Headers, now_s: i64, received_s: i64) bool {
        var validators = validation.Validators.of(stored, now_s);
        validators.date_s = validators.date_s orelse received_s;
        return validation.isNotModified(request, validators, now_s);
    }

    pub fn applicable_range(request: Headers, stored: Headers, now_s: i64) ?[]const u8 {
        return validation.applicableRange(request, .of(stored, now_s), now_s);
    }

    pub fn select_ranges(scratch: *Scratch, value: []const u8, total: u64) !range.Selection {
        return range.select(
            value,
            total,
            (try scratch.alloc(range.Span, range.ranges_max))[0..range.ranges_max],
        );
    }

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

    // -- Vary.
    pub const place_variant = variant_placement.place;
    pub const variant_suffix = variant_placement.suffixOf;
    pub const parse_vary = vary.parse;
    pub const selecting_values = vary.selectingValues;
    pub const matches_variant = vary.matches;
    pub const preferred_language = vary.preferredLanguage;

    // -- Forwarding.
    pub const forward_request = forwarding.requestHeaders;
    pub const forward_response = forwarding.responseHeaders;
    pub const rewrite_locations = location_rewrite.apply;
    pub const is_loop = forwarding.isLoop;
    pub fn removed_headers() []const []const []const u8 {
        return header_classes.removed;
    }
    pub const is_client_claim = forwarding.isClientClaim;
    pub const is_internal_header = header_classes.isInternal;
    pub const is_proxy_header = header_classes.isProxyHeader;
    pub const is_ignored_header = header_classes.isIgnored;
    pub const identifies_client = header_classes.identifiesClient;

    // -- Syntax.
    pub const encode_metadata = metadata.encode;
    pub const decode_metadata = metadata.decode;
    pub const parse_date = date.parseSigned;
    pub const parse_delta_seconds = cache_control.parseDeltaSeconds;
    pub const parse_structured_list = structured_fields.parseList;
    pub const parse_structured_dictionary = structured_fields.parseDictionary;
    pub const is_tag = tags.isTag;
    pub const parse_tags = tags.parseTags;
    pub const parse_groups = tags.parseGroups;
    pub const find_digest = @import("../http/caching/digest.zig").find;
    pub const remove_hop_by_hop = @import("../http/hop_by_hop.zig").remove;

    pub fn format_date(scratch: *Scratch, time_s: i64) ![]const u8 {
        const text = try scratch.alloc(u8, date.imf_length);
        date.formatSigned(text[0..date.imf_length], time_s);
        return text;
    }

    pub fn response_directives(scratch: *Scratch, headers: Headers, targets: Names) !DirectiveList {
        return .of(scratch, try cache_control.ofResponse(scratch, headers, targets));
    }

    // -- Constants.
    pub fn classify_status(
        status: u16,
    ) struct { is_heuristic: bool, is_server_failure: bool, is_gateway_failure: bool } {
        return .{
            .is_heuristic = classification.isHeuristicallyCacheable(status),
            .is_server_failure = classification.isServerFailure(status),
            .is_gateway_failure = classification.isGatewayFailure(status),
        };
    }

    pub fn own_cookie_prefix() []const u8 {
        return forwarding.own_cookie_prefix;
    }

    pub fn clock_skew_s_max() u32 {
        return freshness.clock_skew_s_max;
    }

    pub fn tag_bytes_max() u32 {
        return tags.tag_bytes_max;
    }

    pub fn reason_codes() []const types.Reason {
        return std.enums.values(types.Reason);
    }
};

/// `Directives` in neuro/engine/http/caching.py.
const DirectiveList = struct {
    source: []const u8,
    is_empty: bool,
    members: []const Member,

    const Member = struct { name: cache_control.Name, seconds: u32 };

    fn of(scratch: *Scratch, directives: cache_control.Directives) !DirectiveList {
        var members: std.ArrayList(Member) = .empty;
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
};

const Caller = *const fn (*Scratch, []const Value) abi_values.Error![]const Value;

const callers = std.StaticStringMap(Caller).initComptime(
    listCallers(rules) ++ listCallers(@import("origin_rules_abi.zig")),
);

const NamedCaller = struct { []const u8, Caller };

fn listCallers(
    comptime functions: type,
) [@typeInfo(functions).@"struct".decl_names.len]NamedCaller {
    const names = @typeInfo(functions).@"struct".decl_names;
    var entries: [names.len]NamedCaller = undefined;
    for (names, &entries) |name, *entry| entry.* = .{ name, struct {
        fn call(scratch: *Scratch, arguments: []const Value) abi_values.Error![]const Value {
            return abi_values.call(@field(functions, name), scratch, arguments);
        }
    }.call };
    return entries;
}

export fn nc_caching_call(
    name: [*:0]const u8,
    arguments: [*]const Value,
    count: u64,
    buffer: [*]u8,
    buffer_length: u64,
    result: *[*]const Value,
) Status {
    const caller = callers.get(std.mem.span(name)) orelse return .not_found;
    var scratch = Scratch.init(buffer[0..buffer_length]);
    const values = caller(&scratch, arguments[0..count]) catch |err| return switch (err) {
        error.OutOfMemory => .no_space,
        error.Invalid => .invalid,
    };
    result.* = values.ptr;
    return .ok;
}
