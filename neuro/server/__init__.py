"""The node process: the composition root that wires all components together.

`node` starts and stops the components in order, `edge_service` assembles the caching proxy from
`edge_settings`, `lifecycle` handles process-level concerns such as signals, and `reload` applies
configuration changes. `startup_resources` acquires what a node needs at startup, and `reports`
produces status, alerts and analytics. `supervisor` replaces this process after a crash or for a
restart. HTTP and storage logic live in other packages.
"""
