"""Explanations of cache decisions, as shown by `neurocache ctl explain`.

1. `routes` receives a request to explain, and passes it to `feature`.
2. `request_dry_run` simulates the request and builds the report. `matched_rules` lists the site
   rules, and `cache_inspector` reads the stored responses.
3. `reason_codes` explains the decision, `freshness_breakdown` itemizes the age and TTL calculation,
   and `config_suggestions` proposes configuration changes.

`status` has the report's schema.
"""
