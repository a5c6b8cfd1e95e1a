"""Image optimization: resizing, and conversion to AVIF or WebP, on the way into the cache.

1. The engine selects the variant that a request gets, and serves it once it is stored
   (zig/src/rules/image_variant.zig).
2. On a miss, `image_queries` receives the original (zig/src/fetch/storing/image.zig).
3. `conversion_queue` shares the worker among sites and clients, and `converter` passes it the
   image.
4. The `worker` process converts it, with `png_color` for the colors of a PNG. Only that process
   loads libvips, and it enters `neuro.util.sandbox` before it reads an image.

`feature` connects these to a node, and `status` has the metrics.
"""
