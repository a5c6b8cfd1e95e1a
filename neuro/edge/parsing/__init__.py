"""Parses site content, such as pages and manifests, outside the node's process.

Site content is untrusted, and clients choose which of it the node sees. The event loop therefore
only copies it. `parser` has the node's bounded queue, and `worker` is the sandboxed process that
runs `content_decoding`, `html_references` and `manifests`. `references` defines the result.
The worker also compares pages (`page_regions`) and reads sitemaps (`sitemap_listing`).
"""
