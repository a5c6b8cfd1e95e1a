"""The node process: the composition root that wires all components together.

`assembly` lists the features, and `node` enters them and the other services in order. `lifecycle`
handles process-level concerns such as signals, `reload` applies configuration changes, and
`edge_settings` converts the configuration for the edge. `startup_resources` acquires what a node
needs at startup, and `reports` produces status, alerts and analytics. `admin` serves them, with
the dashboard, on the admin port. `supervisor` replaces this process after a crash or for a restart.
"""
