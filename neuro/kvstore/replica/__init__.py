"""The interfaces of a replica, and the state that every replica has regardless of its data.

`interfaces` defines what the driver offers to its callers and requires of a state machine, and
`transport_interfaces` what it requires of a transport. `system_state` holds the replicated alarms
and hash checks, and `feature_versions` lets members of different builds share a cluster.
"""
