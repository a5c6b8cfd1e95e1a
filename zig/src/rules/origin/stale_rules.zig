//! A site's `[[site.stale]]` rules, as neuro/edge/sites/stale_rules.py compiles them.

const std = @import("std");
const anonymity = @import("anonymity.zig");
const implicit_vary = @import("../implicit_vary.zig");
const purge = @import("../../slab/purge/purge.zig");
const request_parser = @import("../../http/request_parser.zig");
const request_semantics = @import("../../http/request_semantics.zig");
const rule_table = @import("../rule_table.zig");
const Address = @import("../../net/remote_address.zig").Address;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// The staleness budget of one rule.
pub const Limit = struct {
    /// A hash of the site and the rule.
    scope: u64,
    one_in: u32,
    /// Otherwise, clients wait, and the node only counts what such a budget would achieve.
    is_active: bool,
    extends_origin_ttl: bool,
};

pub const StaleRules = struct {
    /// The conditions of the rules. It is empty if the first limit applies to all URLs.
    conditions: []const rule_table.Rule,
    /// The limit of each rule, and then the site's default. Null means that there is none.
    limits: []const ?Limit,
    /// Whether a TTL that the origin has stated may be extended for all URLs.
    extends_all_origin_ttls: bool,
    /// The age from which a page is not served stale. That of another response counts from its
    /// expiry, because it has no form token that could expire.
    age_s_max: u32,
    /// The usual time between a browser's immediate prefetch of a page and the click.
    prefetch_lead_s: f64,

    /// Return the limit for a primary or variant key, or null if it is never served after its TTL.
    /// That includes a path that an origin may read so that another rule applies.
    pub fn find(self: *const StaleRules, scratch: *Scratch, key: []const u8) Scratch.Error!?Limit {
        if (self.conditions.len == 0) return self.limits[0];
        const primary = purge.primaryOf(key);
        const url = std.mem.cutSuffix(u8, primary, implicit_vary.key_suffix) orelse primary;
        const path_at = std.mem.findScalarPos(u8, url, "https://".len, '/') orelse return null;

        // The conditions test only the URL, because a copy is the same for all clients.
        var request = request_semantics.Request{
            .method = .get,
            .scheme = if (std.mem.startsWith(u8, url, "https:")) .https else .http,
            .target = url[path_at..],
        };
        _ = request_parser.parse("GET / HTTP/1.0\r\n\r\n", .{}, &.{}, &request.head);
        var temporary = scratch.*;
        var evaluation = rule_table.Evaluation{};
        evaluation.evaluate(self.conditions, .{
            .request = &request,
            .key = url,
            .address = &Address.parse(anonymity.address).?,
            .limiter = null,
            .now_s = 0,
        }, &(try temporary.alloc(rule_table.Scratch, 1))[0]) catch return null;
        const matches = evaluation.decision.matches;
        if (matches.len == 0) return self.limits[self.limits.len - 1];
        return if (matches[0].is_certain) self.limits[matches[0].index] else null;
    }
};
