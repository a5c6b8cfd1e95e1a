"""End-to-end checks of a running local cluster.

`runner` executes the checks and collects their results. The checks themselves are in `http_cache`
(HTTP caching) and `kv_store` (the replicated KV store).
"""
