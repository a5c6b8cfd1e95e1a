"""Image optimization: resizing, and conversion to AVIF or WebP, on the way into the cache.

The engine selects the variant that a request gets, and serves it once it is stored
(zig/src/rules/image_variant.zig). On a miss, `image_queries` passes the original to
`converter`, which queues it for the `worker` process. Only that process loads libvips, and it
enters the `sandbox` before it reads an image.
"""
