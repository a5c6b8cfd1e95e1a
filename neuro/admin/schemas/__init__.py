"""Schemas of the admin API's JSON requests and responses, as `TypedDict` classes.

The OpenAPI document, the API reference and the dashboard's TypeScript types are generated from
these classes, so their names and docstrings are visible to users. A string in `Annotated` describes
a field. Run `python build/admin_api.py` after a change.

The modules follow the endpoints: `status`, `stats`, `cache_inspection_and_purge`, `explain`,
`prediction` and `tuning`. Schemas that also declare Prometheus metrics are in
`neuro.telemetry.node_stats_schema`, `neuro.telemetry.kv_stats_schema` and
`neuro.overload.stats_schema`.

Unless a field says otherwise, durations are in seconds and timestamp strings are in RFC 3339
format. Node IDs in the KV store's schemas are integers.
"""
