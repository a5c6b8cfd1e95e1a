"""A site's configuration, compiled into the rule table that the engine evaluates.

`compiler` and `condition_encoding` build the rows, and `host_routing` encodes all sites for the
engine. `rule_table` calls the engine's function for the requests that Python handles. `site_rules`
applies its decision to origin fetches, with `header_rules`, `ttl` and `compress`.
`site_policy_builder` holds the presets, and `cache_rules_hash` lets nodes compare their rules.
"""
