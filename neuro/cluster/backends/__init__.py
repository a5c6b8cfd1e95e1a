"""The cluster's ordered command log, on the built-in Raft or on an external etcd.

`replicated_log` defines the interface. `raft` and `etcd` implement it and pass the same contract
tests. `callback_list` notifies the listeners of a log, and of the services built on it.
"""
