//! Points pages at their speculation rules, and decides who gets them. routing.zig serves them.
//!
//! neuro/features/learning/actions/speculation_rules.py generates them. If it is busy or late, the
//! rules are empty. proxy/browser_prefetch.zig restricts the requests that they cause.
//!
//! Source: HTML Standard section 7.6 (speculative loading).

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const http_headers = @import("../../http/headers.zig");
const sensitive_urls = @import("../../rules/sensitive_urls.zig");
const browser_prefetch = @import("../../proxy/browser_prefetch.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const control_plane = @import("../messages/control_plane.zig");
const Entry = @import("../../http/caching/evaluation.zig").Entry;
const Error = @import("../state/error.zig").Error;
const Header = http_headers.Header;
const Headers = http_headers.Headers;
const Input = @import("../state/input.zig").Input;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

/// Whether Python may be queried for this client's rules. They are empty for visitors with a state,
/// bots, service workers and clients that save data.
pub fn admitQuery(input: *const Input, access: *const abi_types.Access, headers: Headers) bool {
    const snapshot = input.snapshot;
    return access.flags == abi_types.AccessFlag.open and
        !browser_prefetch.hasState(&snapshot.request, snapshot.site) and
        !browser_prefetch.isForScript(&snapshot.request) and
        !headers.hasMember("save-data", "on") and
        control_plane.admit(input, &message_budgets.speculationRules(@intFromPtr(snapshot.site)));
}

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
    const target = url[std.mem.indexOfScalarPos(u8, url, "https://".len, '/') orelse url.len ..];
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
