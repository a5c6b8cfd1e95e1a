"""Authoritative GeoDNS server that runs on every node.

1. `peer_probes` checks that other nodes are reachable.
2. `feature` publishes the node's health, and keeps the served zone current.
3. `listener` receives queries over UDP and TCP.
4. `zone` answers them. It has the protocol and routing logic, and does no I/O.

`status` has the status types and metrics.
"""
