//! The engine's immutable site table: each host's site, with its rules and cache key settings.
//!
//! neuro/edge/sites/host_routing.py encodes the table, and engine/config_publish.zig publishes it.

const std = @import("std");
const sys = @import("../sys.zig");
const encoding = @import("../encoding.zig");
const consent = @import("origin/consent.zig");
const implicit_vary = @import("implicit_vary.zig");
const rule_table = @import("rule_table.zig");
const wildcard = @import("wildcard.zig");
const Atomic = std.atomic.Value;
const FetchSettings = @import("fetch_settings.zig").FetchSettings;
const IgnoredCookies = @import("ignored_cookies.zig").IgnoredCookies;
const KeyRules = @import("cache_key.zig").KeyRules;
const NetworkSet = @import("../net/network_set.zig").NetworkSet;
const OriginRuleSettings = @import("origin/settings.zig").Settings;
const Request = @import("../http/request_semantics.zig").Request;
const Writer = std.Io.Writer;
const row_count = @import("../shared/site_response_counters.zig").row_count;

const object_api_prefix = "/cache/";

pub const Flag = struct {
    /// No site is configured for the host.
    pub const unknown_host: u32 = 1 << 0;
    /// Clients may be redirected to the node that has a large file; see peer_redirect.zig.
    pub const redirects_downloads: u32 = 1 << 5;
    pub const x_cache: u32 = 1 << 6;
    /// The Cache-Control and Pragma of requests are honored.
    pub const respects_directives: u32 = 1 << 7;
    /// The speculation rules prerender their pages.
    pub const prerenders: u32 = 1 << 8;
    pub const speculation_rules: u32 = 1 << 9;
    // Bits 10 to 13 are `SiteFlag` of rules/implicit_vary.zig.
};

pub const Site = struct {
    flags: u32 = 0,
    key: KeyRules = .{},
    /// Codings that the site compresses with, best first.
    codings: []const []const u8 = &.{},
    origin: OriginRuleSettings = .{},
    rules: []const rule_table.Rule = &.{},
    cookies: IgnoredCookies = .{},

    /// Everything but `cookies`, which is long and the same for most sites.
    pub const Wire = struct {
        flags: u32,
        key: KeyRules,
        codings: []const []const u8,
        origin: OriginRuleSettings,
        rules: []const rule_table.Rule,
    };

    pub fn fromWire(_: std.mem.Allocator, wire: Wire) error{Invalid}!Site {
        try rule_table.validate(wire.rules);
        var self = Site{};
        inline for (@typeInfo(Wire).@"struct".field_names) |name| {
            @field(self, name) = @field(wire, name);
        }
        return self;
    }

    /// Set the members of a request that describe its cookies.
    pub inline fn classifyCookies(self: *const Site, request: *Request) void {
        request.has_session_cookie = request.has(.cookie) and !self.cookies.areAllOf(request);
        request.consent = 0;
        if (!request.has(.cookie) or request.has_session_cookie) return;
        request.consent = consent.hashChoices(self.origin.consent_cookies orelse return, request);
    }

    /// Whether a rule or one of its exceptions has a condition on the scheme.
    pub fn testsScheme(self: *const Site) bool {
        for (self.rules) |*rule| {
            if (rule.when.testsScheme()) return true;
            for (rule.unless) |*clause| {
                if (clause.testsScheme()) return true;
            }
        }
        return false;
    }

    /// Write the cache key to `buffer` and return it, or null if it does not fit. An object API key
    /// is `cache:` plus the path; cache_key.zig describes the others.
    pub fn writeKey(self: *const Site, request: *const Request, buffer: []u8) ?[]const u8 {
        var out = Writer.fixed(buffer);
        if (request.is_object_api) {
            out.print("cache:{s}", .{std.mem.sliceTo(request.target, '?')}) catch return null;
        } else {
            self.key.writeUrl(request, &out) catch return null;
            const is_cacheable = request.method == .get or request.method == .head;
            // The origin of an optimized image never sees the client's Accept.
            const flags = self.flags |
                if (self.key.images.appliesTo(request)) implicit_vary.SiteFlag.any_accept else 0;
            if (is_cacheable and implicit_vary.hasImplicitVary(request, flags)) {
                out.writeAll(implicit_vary.key_suffix) catch return null;
            }
        }
        return out.buffered();
    }
};

pub const Host = struct {
    name: []const u8 = "",
    site: *const Site,
    /// The site's row in shared/site_response_counters.zig.
    row: u16 = 0,
    /// The ID with which the site's responses are stored; see neuro/edge/sites/site_identity.py.
    owner: u32 = 0,
    /// Holds null until Python has opened the site.
    fetch_settings: *const Atomic(?*FetchSettings),

    /// Return a number that identifies the site across reloads, even if it shares `site` with
    /// others.
    pub fn siteId(self: *const Host) u64 {
        return if (self.row != 0) self.row else std.hash.Wyhash.hash(0, self.name);
    }
};

/// The table as Python sends it.
pub const Description = struct {
    text_every: u32,
    trusted: NetworkSet,
    trusts_forwarded_host: bool,
    object_hosts: []const wildcard.Pattern,
    cookie_lists: []const IgnoredCookies,
    sites: []const Entry,

    const Entry = struct {
        /// Python encodes each site once, and reuses the result for every reload.
        site: encoding.Encoded(Site),
        /// An index into `cookie_lists`.
        cookie_list: u32,
        hosts: []const HostEntry,
    };

    const HostEntry = struct { pattern: []const u8, row: u16, owner: u32 };
};

/// The fetch settings of one site, and the host patterns that they apply to.
pub const OpenedSite = struct { patterns: []const []const u8, settings: FetchSettings };

pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    /// One for the publisher, and one for each request that keeps a decision (`retain`).
    references: std.atomic.Value(u32) = .init(1),
    /// Sorted by name. A wildcard is stored without its "*", so it starts with a dot, unlike any
    /// host.
    hosts: []Host = &.{},
    default: ?*const Site = null,
    default_row: u16 = 0,
    default_owner: u32 = 0,
    default_fetch_settings: Atomic(?*FetchSettings) = .init(null),
    /// One in this many requests is sampled for the access log; 0 disables it.
    text_every: u32 = 0,
    /// Networks of trusted proxies.
    trusted: NetworkSet = .{},
    /// Whether a trusted proxy's X-Forwarded-Host or `Forwarded: host=` replaces Host.
    trusts_forwarded_host: bool = false,
    /// Host patterns that serve the object API even though they have a site.
    object_hosts: []const wildcard.Pattern = &.{},
    generation: u64 = 0,
    next: ?*Table = null,

    /// The site of unconfigured hosts. proxy/synthetic.zig has the response.
    const unknown = Site{ .flags = Flag.unknown_host };

    pub fn create(bytes: []const u8) encoding.Error!*Table {
        const self = try sys.allocator.create(Table);
        errdefer sys.allocator.destroy(self);
        self.* = .{ .arena = .init(sys.allocator) };
        errdefer self.arena.deinit();
        if (bytes.len > 0) try self.read(try self.arena.allocator().dupe(u8, bytes));
        return self;
    }

    /// Keep the table beyond this event loop iteration, until `release` is called on the result.
    pub fn retain(self: *const Table) *Table {
        const table = @constCast(self);
        _ = table.references.fetchAdd(1, .monotonic);
        return table;
    }

    /// Drop one reference, and free the table if it was the last.
    pub fn release(self: *Table) void {
        if (self.references.fetchSub(1, .acq_rel) > 1) return;
        self.arena.deinit();
        sys.allocator.destroy(self);
    }

    /// Drop the publisher's reference (shared/rcu.zig).
    pub const destroy = release;

    /// Return the site for a normalized authority.
    pub fn find(self: *const Table, authority: []const u8) *const Site {
        return self.findHost(authority).site;
    }

    /// Like `find`, but also return the host's counter row. Sites with equal rules share one
    /// `Site`.
    pub fn findHost(self: *const Table, authority: []const u8) Host {
        if (self.hosts.len > 0) {
            const host = hostOf(authority);
            if (self.lookUp(host)) |entry| return entry.*;
            var at: usize = 0;
            while (std.mem.indexOfScalarPos(u8, host, at, '.')) |dot| : (at = dot + 1) {
                if (self.lookUp(host[dot..])) |entry| return entry.*;
            }
        }
        return .{
            .site = self.default orelse &unknown,
            .row = self.default_row,
            .owner = self.default_owner,
            .fetch_settings = &self.default_fetch_settings,
        };
    }

    /// Whether a target is for the object API: under /cache/, on a host that is listed for it or
    /// has no site.
    pub fn isObjectPath(self: *const Table, authority: []const u8, target: []const u8) bool {
        if (!std.mem.startsWith(u8, target, object_api_prefix)) return false;
        return self.find(authority) == &unknown or
            wildcard.matchesAny(self.object_hosts, .exact, hostOf(authority));
    }

    /// Publish the fetch settings of some hosts. Only Python's thread may call this.
    pub fn setFetchSettings(self: *Table, bytes: []const u8) encoding.Error!void {
        const memory = self.arena.allocator();
        const decoded = try memory.create(OpenedSite);
        decoded.* = try encoding.decode(OpenedSite, try memory.dupe(u8, bytes), memory);
        for (decoded.patterns) |pattern| {
            const slot = if (std.mem.eql(u8, pattern, "*"))
                &self.default_fetch_settings
            else
                (self.lookUp(nameOf(pattern)) orelse return error.Invalid).fetch_settings;
            @constCast(slot).store(&decoded.settings, .release);
        }
    }

    fn lookUp(self: *const Table, name: []const u8) ?*Host {
        var low: usize = 0;
        var high = self.hosts.len;
        while (low < high) {
            const middle = low + (high - low) / 2;
            switch (std.mem.order(u8, self.hosts[middle].name, name)) {
                .eq => return &self.hosts[middle],
                .lt => low = middle + 1,
                .gt => high = middle,
            }
        }
        return null;
    }

    fn read(self: *Table, bytes: []const u8) encoding.Error!void {
        const memory = self.arena.allocator();
        const encoded = try encoding.decode(Description, bytes, memory);
        inline for (.{ "text_every", "trusted", "trusts_forwarded_host", "object_hosts" }) |name| {
            @field(self, name) = @field(encoded, name);
        }
        var hosts: std.ArrayList(Host) = .empty;
        for (encoded.sites) |*entry| {
            if (entry.cookie_list >= encoded.cookie_lists.len) return error.Invalid;
            const site = try memory.create(Site);
            site.* = try encoding.decode(Site, entry.site.bytes, memory);
            site.cookies = encoded.cookie_lists[entry.cookie_list];
            for (entry.hosts) |host| {
                if (host.row >= row_count) return error.Invalid;
                if (std.mem.eql(u8, host.pattern, "*")) {
                    if (self.default != null) return error.Invalid;
                    self.default, self.default_row = .{ site, host.row };
                    self.default_owner = host.owner;
                } else {
                    const settings_slot = try memory.dupe(Atomic(?*FetchSettings), &.{.init(null)});
                    try hosts.append(memory, .{
                        .name = nameOf(host.pattern),
                        .site = site,
                        .row = host.row,
                        .owner = host.owner,
                        .fetch_settings = &settings_slot[0],
                    });
                }
            }
        }
        std.mem.sort(Host, hosts.items, {}, isBefore);
        for (hosts.items, 0..) |host, index| {
            if (host.name.len == 0) return error.Invalid;
            if (index > 0 and std.mem.eql(u8, hosts.items[index - 1].name, host.name)) {
                return error.Invalid;
            }
        }
        self.hosts = hosts.items;
    }

    fn isBefore(_: void, left: Host, right: Host) bool {
        return std.mem.order(u8, left.name, right.name) == .lt;
    }
};

fn nameOf(pattern: []const u8) []const u8 {
    return if (std.mem.startsWith(u8, pattern, "*.")) pattern[1..] else pattern;
}

/// Strip the port from a normalized authority. IPv6 brackets are kept.
fn hostOf(authority: []const u8) []const u8 {
    if (authority.len > 0 and authority[0] == '[') {
        const bracket = std.mem.indexOfScalar(u8, authority, ']') orelse authority.len - 1;
        return authority[0 .. bracket + 1];
    }
    return authority[0 .. std.mem.indexOfScalar(u8, authority, ':') orelse authority.len];
}
