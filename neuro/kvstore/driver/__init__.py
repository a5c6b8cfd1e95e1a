"""The Raft driver: connects the Raft core to the disk, the network and the state machine.

`raft_driver` implements `neuro.kvstore.replica.interfaces.Replica`. Client requests pass through
`pending_requests` and `apply_waiters`, peer messages through `message_router` and
`disk_loss_guard`, and committed entries through `applier` into the state machine. `snapshotter` and
`periodic_health_checks` do the background work.
"""
