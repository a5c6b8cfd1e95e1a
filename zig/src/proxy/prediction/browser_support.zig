//! Decides by `User-Agent` which browsers get speculation rules.
//!
//! The rules are safe only in a browser that waits for a hover if a rule says so, sends the rule's
//! tag with each prefetch, displays a prefetched page that has `Vary: *`, and discards such pages
//! on `Clear-Site-Data: "prefetchCache"`. No request header announces these features. Safari, for
//! example, would download all pages of a hover rule at once, and could display none of them. This
//! is therefore an allowlist of the one engine in which the rules are tested: Chromium.

const std = @import("std");
const char_scan = @import("../../http/char_scan.zig");
const Request = @import("../../http/request_semantics.zig").Request;

/// The first version with `"prefetchCache"`. Tags exist since 136.
const chromium_version_min = 138;
/// Chromium has frozen this token. Browsers on iOS are WebKit, and send a later version, even if
/// they also name Chrome.
const engine_token = "AppleWebKit/537.36 ";
/// Edge, Opera and others send it too, with the version of their Chromium.
const version_token = "Chrome/";
/// Ends the platform of an Android WebView, in which the app controls requests and prefetching.
const web_view_token = "; wv) ";

/// Whether the client is a browser in which the node's speculation rules work.
pub fn supportsRules(request: *const Request) bool {
    return request.has(.user_agent) and isSupported(request.value(.user_agent));
}

fn isSupported(agent: []const u8) bool {
    const engine_at = find(agent, engine_token) orelse return false;
    if (std.mem.endsWith(u8, agent[0..engine_at], web_view_token)) return false;
    const products = agent[engine_at..];
    const version_at = (find(products, version_token) orelse return false) + version_token.len;
    const major = std.mem.sliceTo(products[version_at..], '.');
    return (char_scan.parseDecimal(major) orelse return false) >= chromium_version_min;
}

/// Like `std.mem.indexOf`, which would build a skip table for each hit.
fn find(text: []const u8, comptime token: []const u8) ?usize {
    var start: usize = 0;
    while (std.mem.indexOfScalarPos(u8, text, start, token[0])) |at| : (start = at + 1) {
        if (std.mem.startsWith(u8, text[at..], token)) return at;
    }
    return null;
}
