//! Keeps restricted content out of dictionary compression. The size of a delta reveals how similar
//! two bodies are, so the client must be allowed to read both (RFC 9842 section 9).

const std = @import("std");
const char_scan = @import("../http/char_scan.zig");
const response_headers = @import("../rules/response_headers.zig");
const rule_table = @import("../rules/rule_table.zig");
const Lines = @import("../http/response_parser.zig").Lines;
const Path = @import("../rules/path.zig").Path;
const Request = @import("../http/request_semantics.zig").Request;

/// Whether a rule may keep a client from a cached response. The switch has no `else`, so that a
/// new kind of action does not compile until it is classified here.
fn isRestriction(rule: *const rule_table.Rule) bool {
    return rule.bypasses_cache or switch (rule.action) {
        .none, .rate_limit, .preflight, .body_limit, .in_flight_limit, .request_buffering => false,
        .rewrite, .route, .request_headers, .storage_headers, .ttl => false,
        .headers, .cors, .error_page, .remove_identity => false,
        .respond, .redirect_to_https, .redirect => true,
        .password, .signature, .challenge, .forward_auth => true,
    };
}

/// Whether a restriction has matched the request, even if the client has satisfied it.
pub fn isRestricted(decision: *const rule_table.Decision) bool {
    for (decision.matches) |match| {
        if (isRestriction(&decision.rules[match.index])) return true;
    }
    return false;
}

/// Whether a restriction would match the evaluated request if it were for `target`. No action runs,
/// so nothing is counted or sent. `path` is working memory.
pub fn isRestrictedAt(
    evaluation: *const rule_table.Evaluation,
    target: []const u8,
    path: *Path,
) bool {
    if (evaluation.decision.rules.len == 0) return false;
    var request = evaluation.subject.request.*;
    request.target = target;
    path.normalize(std.mem.sliceTo(target, '?'));
    var subject = evaluation.subject;
    var overrides: @TypeOf(subject.overrides.*) = .{};
    subject.request, subject.path, subject.overrides = .{ &request, path, &overrides };
    subject.query = rule_table.queryOf(target);
    subject.key_query = subject.query;
    for (evaluation.decision.rules) |*rule| {
        if (!isRestriction(rule)) continue;
        if ((rule.matchRequest(&subject) catch return true) != null) return true;
    }
    return false;
}

/// Whether the page that has caused the request may read the response (RFC 9842 section 9.3.3).
/// `buffer` must hold the stored `headers` and what the rules of `decision` add.
pub fn isReadableByInitiator(
    request: *const Request,
    headers: []const u8,
    decision: ?*const rule_table.Decision,
    buffer: []u8,
) bool {
    const equals = char_scan.equalsIgnoringCase;
    if (equals(request.valueNamed("sec-fetch-site") orelse return true, "same-origin")) return true;
    const mode = request.valueNamed("sec-fetch-mode") orelse return true;
    if (equals(mode, "navigate") or equals(mode, "same-origin")) return true;
    if (!equals(mode, "cors") or !request.has(.origin)) return false;

    const status_line = "HTTP/1.1 200 OK\r\n";
    var length = (std.fmt.bufPrint(buffer, status_line ++ "{s}", .{headers}) catch unreachable).len;
    if (decision) |rules| length = response_headers.apply(rules, buffer, length, null);
    const sent = buffer[status_line.len..length];
    const allowed = (Lines.find(sent, "access-control-allow-origin") orelse return false).value;
    return std.mem.eql(u8, allowed, "*") or std.mem.eql(u8, allowed, request.value(.origin));
}
