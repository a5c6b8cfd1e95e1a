//! Signed redirects of clients to the node that has a large object. `Rules.decide` in
//! shared/cluster.zig says when one is worthwhile, and peer_redirect_safety.zig when one is safe.
//!
//! 1. A node that would serve a redirected client states its public URL in its response to a peer
//!    (`isOffered`). The URL is therefore that of a running node that has the object. For a site,
//!    it adds a `Grant`: a key that signs URLs of the requested host for a limited time.
//! 2. The peer appends `marker` to the query. For a site, its value is the expiry time, the
//!    signature and the requested host, which is part of the cache key.
//! 3. The node verifies the signature, restores the host and the target (`restore`), and applies
//!    all rules of the site. A request that has the marker is never redirected again.
//!
//! Grants derive from the cluster's signing keys. The node that issues one can verify its
//! signatures even while the peer has other keys.
//!
//! Source: docs/development/decisions/0110-peer-protocol.md.

const std = @import("std");
const http_authority = @import("../http/authority.zig");
const http_headers = @import("../http/headers.zig");
const site_table = @import("site_table.zig");
const Authority = http_authority.Authority;
const Keys = @import("access/challenge.zig").Keys;
const Mac = std.crypto.auth.siphash.SipHash128(2, 4);
const Request = @import("../http/request_semantics.zig").Request;
const Scheme = @import("../http/request_semantics.zig").Scheme;
const Scratch = @import("../http/scratch.zig").Scratch;

pub const marker = "neurocache-redirected";
/// Long enough to seek in a video or resume a download. A signing key stays valid for 24 hours.
const lifetime_s = 12 * std.time.s_per_hour;
/// These belong to the host of the public URL, not to the restored one.
const credentials = http_headers.staticNames(&.{ "authorization", "cookie" });

pub const Url = struct {
    scheme: Scheme,
    authority: Authority = .{},

    pub fn parse(text: []const u8) ?Url {
        const scheme, const rest = std.mem.cut(u8, text, "://") orelse return null;
        var self = Url{ .scheme = std.meta.stringToEnum(Scheme, scheme) orelse return null };
        if (!http_authority.normalize(rest, &self.authority)) return null;
        if (self.scheme == .https) http_authority.dropPort(&self.authority, ":443");
        return self;
    }
};

/// A MAC with an expiry time, as text in hexadecimal. That of a scheme and a host is the key with
/// which a peer signs targets; that of a target is the signature in a URL.
pub const Grant = extern struct {
    /// Unix time, big-endian.
    expires_s: [5]u8,
    mac: [Mac.mac_length]u8,

    pub const text_bytes = 2 * @sizeOf(Grant);

    /// Return the key for the scheme and the host of a peer's request.
    pub fn issue(keys: *const Keys, request: *const Request, now_s: u64) Grant {
        var expires_s: [5]u8 = undefined;
        std.mem.writeInt(u40, &expires_s, @truncate(now_s + lifetime_s), .big);
        return derive(keys, 0, expires_s, request.scheme, request.authority.slice());
    }

    pub fn parse(text: []const u8) ?Grant {
        if (text.len != text_bytes) return null;
        var self: Grant = undefined;
        _ = std.fmt.hexToBytes(std.mem.asBytes(&self), text) catch return null;
        return self;
    }

    pub fn toText(self: Grant) [text_bytes]u8 {
        return std.fmt.bytesToHex(std.mem.toBytes(self), .lower);
    }

    fn derive(keys: *const Keys, key: usize, time: [5]u8, scheme: Scheme, host: []const u8) Grant {
        const parts = [_][]const u8{ "redirect", &time, @tagName(scheme), "://", host };
        return .{ .expires_s = time, .mac = keys.sign(key, &parts) };
    }

    fn sign(self: Grant, target: []const u8) Grant {
        var signature = self;
        Mac.create(&signature.mac, target, &self.mac);
        return signature;
    }

    /// Whether this is an unexpired signature of the URL.
    fn verify(
        self: Grant,
        keys: *const Keys,
        url: *const Url,
        target: []const u8,
        now_s: u64,
    ) bool {
        if (now_s >= std.mem.readInt(u40, &self.expires_s, .big)) return false;
        for (0..Keys.count) |key| {
            const grant = derive(keys, key, self.expires_s, url.scheme, url.authority.slice());
            const expected = grant.sign(target).mac;
            if (std.crypto.timing_safe.eql(@TypeOf(expected), expected, self.mac)) return true;
        }
        return false;
    }
};

/// Whether this node serves the object of a peer's request under `public_url`.
pub fn isOffered(
    sites: *const site_table.Table,
    public_url: []const u8,
    request: *const Request,
) bool {
    const url = Url.parse(public_url) orelse return false;
    const public = url.authority.slice();
    if (request.is_object_api) return sites.isObjectPath(public, request.target);
    return mayServe(sites, public, request.authority.slice(), request.target);
}

/// Whether a target on the host `named` may be served under the host `public`.
fn mayServe(
    sites: *const site_table.Table,
    public: []const u8,
    named: []const u8,
    target: []const u8,
) bool {
    const host = sites.findHost(named);
    if (host.site.flags & site_table.Flag.redirects_downloads == 0) return false;
    if (sites.isObjectPath(named, target)) return false;
    // Under the name of another site, a response would have access to that site's cookies.
    const public_host = sites.findHost(public);
    return public_host.site.flags & site_table.Flag.unknown_host != 0 or
        (public_host.site == host.site and public_host.siteId() == host.siteId());
}

/// Return the URL to which a site's request is redirected.
pub fn makeLocation(
    scratch: *Scratch,
    public_url: []const u8,
    grant: Grant,
    request: *const Request,
) Scratch.Error![]const u8 {
    const target = request.target;
    return scratch.concat(&.{
        public_url,
        target,
        if (std.mem.indexOfScalar(u8, target, '?') == null) "?" else "&",
        marker ++ "=",
        &grant.sign(target).toText(),
        ".",
        request.authority.slice(),
    });
}

/// If a client has followed a site's redirect to `public_url`, restore the host and the target that
/// it requested first, and remove its credentials. Any other request is left as it is.
pub fn restore(
    sites: *const site_table.Table,
    public_url: []const u8,
    keys: *const Keys,
    now_s: u64,
    request: *Request,
) void {
    if (public_url.len == 0 or (request.method != .get and request.method != .head)) return;
    const query_at = std.mem.indexOfScalar(u8, request.target, '?') orelse return;
    const at = std.mem.lastIndexOfScalar(u8, request.target[query_at..], '&') orelse 0;
    const target, const parameter =
        .{ request.target[0 .. query_at + at], request.target[query_at + at + 1 ..] };
    const value = std.mem.cutPrefix(u8, parameter, marker ++ "=") orelse return;
    const signature_text, const host = std.mem.cut(u8, value, ".") orelse return;
    const signature = Grant.parse(signature_text) orelse return;
    const public_parts = Url.parse(public_url) orelse return;
    const public = public_parts.authority.slice();
    var named = Url{ .scheme = request.scheme };
    if (!std.mem.eql(u8, request.authority.slice(), public) or
        !http_authority.normalize(host, &named.authority) or
        !signature.verify(keys, &named, target, now_s) or
        !mayServe(sites, public, named.authority.slice(), target))
    {
        return;
    }
    request.authority, request.target, request.was_redirected = .{ named.authority, target, true };
    request.remove(credentials);
}

test "a peer redirect's signature covers the URL, and ends with its lifetime or its key" {
    const expect = std.testing.expect;
    var keys = Keys{};
    try keys.set(&(@as([16]u8, @splat(1)) ++ @as([32]u8, @splat(2))));
    const url = Url.parse("https://site.example").?;
    const request = Request{ .scheme = .https, .authority = url.authority };
    const grant = Grant.parse(&Grant.issue(&keys, &request, 1000).toText()).?;
    var signature = grant.sign("/file");
    try expect(signature.verify(&keys, &url, "/file", 999 + lifetime_s));
    try expect(!signature.verify(&keys, &url, "/file", 1000 + lifetime_s));
    try expect(!signature.verify(&keys, &url, "/file?", 1000));
    try expect(!grant.verify(&keys, &url, "/file", 1000));
    for ([_][]const u8{ "http://site.example", "https://site.example:444" }) |other| {
        try expect(!signature.verify(&keys, &Url.parse(other).?, "/file", 1000));
    }
    try keys.set(&(@as([32]u8, @splat(3)) ++ @as([16]u8, @splat(1))));
    try expect(signature.verify(&keys, &url, "/file", 1000));
    signature.expires_s[0] += 1;
    try expect(!signature.verify(&keys, &url, "/file", 1000));
    try keys.set(&@as([48]u8, @splat(3)));
    try expect(!grant.sign("/file").verify(&keys, &url, "/file", 1000));
}
