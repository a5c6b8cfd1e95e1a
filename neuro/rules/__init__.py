"""A site's configuration, compiled into rules that are applied to each request.

`site_rules` combines the others: `host_routing`, `cache_key_components`, `ttl`, `header_rules`,
`client_access_rules`, `rate_limit`, `signed_urls`, `https_redirect`, `compress` and
`cors_and_error_pages`. `site_policy_builder` holds the presets, and `cache_rules_hash` lets nodes
compare their rules.
"""
