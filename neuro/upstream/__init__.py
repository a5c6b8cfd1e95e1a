"""The HTTP client for origins: load balancing, connection limits, retries and health checks.

`origin_set` sends a request to the origins that the engine chooses, and runs each one's
`health_check`. `pool` limits the connections to each origin, `fair_queue` shares them among
clients, and `resolver` finds the addresses. `engine_request_bridge` runs one `request` and
`response` through the engine, which opens and owns the connections.
"""
