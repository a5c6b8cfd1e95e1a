"""The HTTP client for origins: load balancing, connection limits, retries and health checks.

`origin_set` and `load_balancer` choose one of a site's origins and retry on failure, using
`circuit_breaker`. `pool` limits the connections to each origin, `fair_queue` shares them among
clients, and `dial` opens them. `engine_request_bridge` runs one `request` and `response` through
the engine, which owns the established connections.
"""
