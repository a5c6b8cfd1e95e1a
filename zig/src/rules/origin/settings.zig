//! A site's settings for origin requests and responses that, unlike rules, have no conditions.

const IgnoredCookies = @import("../ignored_cookies.zig").IgnoredCookies;
const Pattern = @import("../wildcard.zig").Pattern;

/// neuro/edge/sites/site_rules.py derives the members from the configuration.
pub const Settings = struct {
    /// Lowercase request headers that do not affect the response, besides the built-in ones.
    ignored_headers: []const Pattern = &.{},
    /// Whether Android apps, which put their name in X-Requested-With, get the normal response.
    shares_apps: bool = false,
    /// Whether the site has signed URLs, whose parameters the origin does not receive.
    has_signed_urls: bool = false,
    /// The values of `request.routeIndex` whose origins are buckets, which never receive cookies.
    bucket_routes: []const u32 = &.{},
    /// The same for buckets and directories, whose responses depend on no client header.
    file_routes: []const u32 = &.{},
    /// Whether `default_ttl` or `negative_ttl` stores responses that have no lifetime.
    has_default_ttl: bool = false,
    /// Whether a TTL rule has `published_only`; see fetch/drivers/publishing.zig.
    shares_published: bool = false,
    /// On such a site, the names of the form fields that do not make a page personal, and those of
    /// the ignored cookies that record consent.
    ignored_fields: []const Pattern = &.{},
    consent_cookies: ?IgnoredCookies = null,
    /// Whether the cache key lacks tracking parameters, and no other part of the query.
    removes_only_tracking: bool = false,

    set_cookie: enum { no_store, strip, store } = .no_store,
    /// The patterns of `Site.cookies` that do not make a Set-Cookie optional, because they may
    /// match a session cookie: `*`, and the cookies that rules remove from requests.
    required_cookies: []const Pattern = &.{},
    /// Whether the site's CORS rules replace the origin's CORS headers on every response.
    owns_cors: bool = false,
    /// The request headers that the cache key depends on. They are added to the Vary of pages, for
    /// downstream caches.
    added_vary: []const []const u8 = &.{},
    /// Lowercase media types that are compressed with one of `Site.codings`.
    compressed_types: []const Pattern = &.{},
    compressed_bytes_min: u64 = 0,
    tags: ApplicationTags = .{},
};

/// An application's own header for surrogate keys (`site.purge.tag_header`). Two implicit tags give
/// purges the effect that the application expects from a Varnish ban.
pub const ApplicationTags = struct {
    /// Lowercase, or empty if the site has none.
    header: []const u8 = "",
    /// The tag of every response with that header.
    all: []const u8 = "",
    /// The tag of a response whose tags cannot all be stored. Every purge includes it.
    overflow: []const u8 = "",
};
