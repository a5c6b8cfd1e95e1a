"""A site's configuration, compiled into the rule table that the engine evaluates.

`compiler` and `condition_encoding` build the rows, and `host_routing` encodes all sites for the
engine. `site_rules` holds the result for one site, and `rule_table` evaluates it for dry runs.
`site_policy_builder` holds the presets, and `cache_rules_hash` lets nodes compare their rules.
"""
