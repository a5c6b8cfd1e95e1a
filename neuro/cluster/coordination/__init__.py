"""Coordination between cache nodes: node leases, the object directory, purges and uploads.

`control_plane` implements the interfaces of `neuro.cluster.metadata.control_plane_interfaces` on
either of `neuro.cluster.backends`. `node_registration`, `purge_log` and `object_log` implement the
individual services, and `command_batcher` combines their concurrent commands.
"""
