"""Clustering: the I/O layer around the `neuro.raft` core, and the services built on it.

All disk and network I/O for consensus is here, so the Raft rules can be tested without it. Start
with `member`, which drives the core using `log` (write-ahead log and snapshots) and `transport`
(peer connections). It applies committed entries to the `kv` and `metadata` state machines.

`api` and `client` expose the KV store. `control_plane` gives the cache its object directory and
purge log, on Raft or on `etcd`. `join`, `pki` and `secrets` manage join tokens, certificates and
keys. `service` wires everything into a running node.
"""
