"""The sites of a node, and the compiler of the rule tables that the engine evaluates.

From the configuration to the engine:

1. `site_policy_builder` applies the presets, and `site_identity` assigns each site its ID.
2. `compiler` and `condition_encoding` build the rows of a `rule_table`. `challenge_page` and
   `navigation_retry` have the scripts of the proof-of-work challenge
   (zig/src/rules/access/challenge.zig).
3. `site_rules` holds the result for one site, with the implicit tags from `application_tags`.
   `cache_rules_hash` lets nodes compare their rules.
4. `host_routing` encodes all sites for the engine. In Python, `site_table` maps host names to each
   `site` and its `site_origins`.

`rule_table` also evaluates the rules for dry runs. `cache_decision_log` keeps recent decisions for
`ctl explain`, and `signed_urls` creates the URLs that the engine verifies.
"""
