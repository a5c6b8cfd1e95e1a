"""Cache purging. Purges are ordered, and durable and in effect before they are acknowledged.

`request_parser` parses purge requests, and `http_purge_handler` handles the PURGE method. `purger`
applies purges to the cache and records them in `log`. `cluster_purge` feeds it the purges
replicated from other nodes, and `cluster_invalidation` those that unsafe requests cause.
`lag_monitor` forces revalidation while purges may be missing.
"""
