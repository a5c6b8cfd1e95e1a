"""Control plane backend that uses an external etcd instead of the built-in Raft.

`replicated_log` stores commands as etcd keys named by `key_layout`, `snapshots` bounds their size,
and `client` is a minimal etcd v3 client.
"""
