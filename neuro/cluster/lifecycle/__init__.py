"""Assembles the cluster components of a running node.

`raft_member_lifecycle` and `etcd_control_plane` start the two backends. `join_service`,
`peer_tls_contexts`, `cert_expiry` and `split_brain_guard` support them, and `status` and
`membership_admin` serve the admin API.
"""
