//! The settings of a site that the engine reads as they are configured.
//!
//! These structs have the shape of `SiteConfig` in neuro/config/sites/schema.py, which documents
//! each setting and has its default. Python fills a field from the setting with the same name. A
//! setting of `[site.cache]` that is not set has the value of the node's `[cache]`, if that has
//! one. A field that ends in `_s` gets the setting that ends in `_ms`, in seconds.
//!
//! A fetch finds them in `input.options()`, and a caching rule in `policy.options`.
//! docs/development/adding-a-setting.md shows how to add one.

pub const SiteOptions = struct {
    cache: CacheOptions,
    images: ImageOptions,
    peer_scope: enum { near, cluster },
};

pub const CacheOptions = struct {
    profile: enum { strict, permissive },
    default_ttl_s: u32,
    negative_ttl_s: u32,
    /// 0 disables heuristic freshness.
    heuristic_percent: u32,
    object_bytes_max: u64,
    /// 0 disables slicing.
    slice_bytes: u64,
    stale_when_disconnected_s: u64,
    request_directives: bool,
    check_content_type: bool,
    variants_max: u32,
};

pub const ImageOptions = struct {
    wait_ms: u64,
    timeout_ms: u64,
};
