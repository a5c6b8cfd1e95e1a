//! Detects pages whose Content Security Policy has a nonce.
//!
//! A nonce protects a page only while an attacker cannot know it, so every response needs a new one
//! (W3C CSP Level 3, section 7.1). All clients of a cached page would share one.

const std = @import("std");
const content_type = @import("caching/content_type.zig");
const Headers = @import("headers.zig").Headers;

/// Whether a response is a page with a nonce. Many servers send their policy with every response,
/// but on a stylesheet or an image it protects nothing.
pub fn hasNonce(response: Headers) bool {
    for (response.lines) |line| {
        const is_policy =
            line.is("content-security-policy") or line.is("content-security-policy-report-only");
        if (is_policy and std.ascii.findIgnoreCase(line.value, "'nonce-") != null) {
            return content_type.mayBePage(response.first("content-type"));
        }
    }
    return false;
}
