"""A running Raft member: connects the Raft core to disk, network and state machine.

`raft_driver` implements the `neuro.cluster.replica_interfaces` interface. Client requests pass
through `pending_requests` and `apply_waiters`, peer messages through `message_router` and
`disk_loss_guard`, and committed entries through `applier` into `combined_state_machine`.
`snapshotter` and `periodic_health_checks` do the background work.
"""
