"""Cache purging. Purges are ordered, and durable and in effect before they are acknowledged.

1. A purge arrives at the admin API (`routes`) or as a PURGE request (`http_purge_handler`), and
   `request_parser` parses it. `rejections` alerts about those that are rejected. Unsafe requests
   and checks cause the purges of `cluster_invalidation`, and origins those of `announced_paths`.
   These wait in an `outbox` until they are committed. If one of them may be lost,
   `lost_invalidations` makes all nodes revalidate its site. `write_markers` detects the loss by a
   crash.
2. In a cluster, `cluster_purge` receives the replicated purges of all nodes in order. `lag_monitor`
   forces revalidation while some may be missing. `neuro.cluster.coordination.confirmations`
   collects the confirmations of the other nodes.
3. `purger` applies a purge to the cache, and makes it durable in `log`. `history` publishes it to
   the fetches in flight.

`feature` connects these to a node, and `status` has the status types and metrics.
"""
