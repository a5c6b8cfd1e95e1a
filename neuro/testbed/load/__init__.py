"""Load generation for local clusters.

`workload` builds the requests or reads them from an access log. `generator` starts the `worker`
processes that send them, and aggregates their `stats`.
"""
