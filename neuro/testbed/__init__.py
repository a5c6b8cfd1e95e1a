"""Local test clusters and load generation for `neurocache test`.

In the order of a cluster's life:

1. `cluster_port_assignment` chooses the ports, and `port_reservation` holds them.
2. `cluster` starts and stops real node processes on this host, as `detached_processes`.
   `cluster_state` persists the cluster between commands.
3. `helper_entry_points` starts the helpers. `failover_proxy` gives the cluster one address, and
   `monitoring` records its health. `demo` has the demo's site and its simulated visitors, which
   `demo_cluster` runs. `neuro.config.demo_mode` keeps them away from real origins.
4. `checks` verifies the running cluster, and `bench` and `load` measure it.

`http_client` sends requests to the nodes, and `errors` has the exceptions.

This package prints nothing; `neuro.cli` does that. A node under test is a plain `neurocache serve`
process with no knowledge of this package.
"""
