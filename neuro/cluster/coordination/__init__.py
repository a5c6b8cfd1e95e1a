"""Coordination between cache nodes: node leases, the object directory, purges and uploads.

`control_plane` implements the interfaces of `neuro.cluster.metadata.control_plane_interfaces` on
either of `neuro.cluster.backends`. `node_registration`, `purge_log` and `object_log` implement the
individual services, and `command_batcher` combines their concurrent commands.

Some information bypasses the log. `member_calls` has the typed call between nodes, and `call_codec`
its encoding. `confirmations` finds out which nodes have applied a purge or an upload, and
`health_gossip` spreads their reports. `responsiveness` knows which members respond. `upload_moves`
moves the uploads of a node that leaves. `rewind_alert` reports that the log has lost changes.
"""
