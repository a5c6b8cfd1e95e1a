"""Explanations of cache decisions, as shown by `neurocache ctl explain`.

`request_dry_run` simulates a request and builds the report. `reason_codes` catalogs the decision
reasons, `freshness_breakdown` itemizes the age and TTL calculation, and `config_suggestions`
proposes configuration changes. `cache_status_docs` generates the Cache-Status reference page.
"""
