"""Starts, monitors and stops the cluster components of one node.

`raft_control_plane` and `etcd_control_plane` assemble them for the two backends. On Raft,
`split_brain_guard` and `membership_record` keep a node from bootstrapping a second cluster, and
`kv_extensions` and `backup` add operations to the KV API. `status` and `membership_admin` serve the
admin API.
"""
