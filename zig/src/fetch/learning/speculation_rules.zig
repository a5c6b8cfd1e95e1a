//! Points pages at their speculation rules, and serves those rules.
//!
//! neuro/learning/prefetch/speculation_rules.py generates them. If it is busy or late, the rules
//! are empty. proxy/browser_prefetch.zig restricts the requests that they cause.
//!
//! Source: HTML Standard section 7.6 (speculative loading).

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const http_headers = @import("../../http/headers.zig");
const sensitive_urls = @import("../../rules/sensitive_urls.zig");
const browser_prefetch = @import("../../proxy/browser_prefetch.zig");
const message_budgets = @import("message_budgets.zig");
const control_plane = @import("../control_plane.zig");
const failure = @import("../failure.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../miss.zig").Error;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

const query_timeout_ms = 5000;

pub const empty_response = failure.Synthetic{
    .status = 200,
    .reason = .speculation_rules,
    .text = browser_prefetch.empty_rules.content.body,
    .media_type = browser_prefetch.empty_rules.content.media_type,
};

/// Serve the rules. They are empty for visitors with a state, bots, service workers and clients
/// that save data.
pub fn serve(miss: *Miss, scratch: *Scratch, headers: Headers) Error!void {
    const access = &(miss.client() orelse return miss.finish()).account.access;
    const snapshot = miss.input.snapshot;
    if (access.flags != abi_types.AccessFlag.open or
        browser_prefetch.hasState(&snapshot.request, snapshot.site) or
        browser_prefetch.isForScript(&snapshot.request) or
        headers.hasMember("save-data", "on") or
        !control_plane.admit(&miss.input, &message_budgets.speculation_rules))
    {
        return respond(miss, scratch, null);
    }
    const client = std.mem.toBytes(access.client_hash);
    try control_plane.query(miss, "speculation-rules", &client, query_timeout_ms, respond);
}

fn respond(miss: *Miss, scratch: *Scratch, rules: ?[]const u8) Error!void {
    var response = empty_response;
    response.text = rules orelse response.text;
    try failure.send(miss, scratch, response);
}

/// Append `Speculation-Rules` to `added` if the response that is about to be stored is a public
/// page without its own.
pub fn addHeader(
    input: *const Input,
    scratch: *Scratch,
    status: u16,
    entry: *const Entry,
    added: Headers,
) Error!Headers {
    if (!isEnabled(input) or status != 200) return added;
    const url = input.primaryKey();
    const media_type = entry.headers.first("content-type") orelse "";
    if (!std.ascii.startsWithIgnoreCase(media_type, "text/html") or
        entry.freshness.expiresS() <= input.loop().wall_s or
        entry.headers.has("speculation-rules") or
        input.request.message.has_implicit_vary or
        try sensitive_urls.find(scratch, url) != null)
    {
        return added;
    }
    const target = url[std.mem.indexOfScalarPos(u8, url, "https://".len, '/') orelse url.len ..];
    const value = try scratch.print(
        "\"" ++ browser_prefetch.rules_path ++ "{f}\"",
        .{std.fmt.alt(std.Uri.Component{ .raw = target }, .formatEscaped)},
    );
    return added.extend(scratch, &.{.{ .name = "Speculation-Rules", .value = value }});
}

fn isEnabled(input: *const Input) bool {
    return input.snapshot.site.flags & SiteFlag.speculation_rules != 0;
}
