"""Typed wrappers for the caching rules of RFC 9111 and related specifications.

The rules are implemented, with their sources, in zig/src/http/caching; start at evaluation.zig.
Only `cache_status`, which writes the `Cache-Status` header, is implemented here.
"""
