"""The caching rules of RFC 9111 and related specifications.

`storability` decides whether a response is cacheable, and `freshness` computes its TTL and age.
`vary` selects variants, `conditional_requests` handles conditional requests, `invalidation` handles
unsafe methods, and `cache_status` builds the `Cache-Status` header.
"""
