"""A site's configuration, compiled into rules that are applied to each request.

`site_rules` combines the others: `host_routing`, `cache_key_components`, `ttl`, `header_rules`,
`client_rules`, `rate_limit`, `signed_urls`, `https_redirect`, `compress` and
`cors_and_error_pages`. `cache_profiles` holds the presets, and `config_hash` lets nodes compare
their rules.
"""
