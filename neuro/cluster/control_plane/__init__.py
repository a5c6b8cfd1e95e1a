"""What a node's edge asks of the group: metadata, membership, the log of purges.

Owns `GroupPlane`, a node's `neuro.cluster.metadata.directory_api.ControlPlane`, over one order of commands
that all nodes apply (`group_log`): our own Raft keeps it (`raft_log`), or etcd (`etcd_log`). Never
decides what to announce or what a purge means. Both pass one contract suite.
"""
