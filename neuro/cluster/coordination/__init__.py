"""Cluster services for the cache: object directory, node leases, purge log and secrets.

`control_plane` implements the interfaces of `neuro.cluster.metadata.control_plane_interfaces` on
top of a `replicated_log`, which is backed by the built-in Raft (`raft_backend`) or by etcd
(`neuro.cluster.etcd`). Both backends pass the same contract tests. `node_registration`, `purge_log`
and `secret_store` implement the individual services.
"""
