"""The sites of a node, and the compiler of the rule tables that the engine evaluates.

`site_table` maps host names to each `site` and its `site_origins`.

`compiler` and `condition_encoding` build the rows, and `host_routing` encodes all sites for the
engine. `site_rules` holds the result for one site, and `rule_table` evaluates it for dry runs.
`site_policy_builder` holds the presets, and `cache_rules_hash` lets nodes compare their rules.
"""
