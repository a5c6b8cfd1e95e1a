"""Cache sharing between the nodes of a cluster.

The engine requests objects from peers and serves them (zig/src/fetch/peers). `service` publishes
what it needs for that, with the `settings`:

1. `sharing_group` limits the nodes that this one considers, and `round_trips` has their distances.
2. `topology` chooses the peers for each site.
3. `connections` has the pools and certificates for requests to them, and `listener` accepts theirs.
4. `object_directory_announcer` publishes large and popular objects in the replicated object
   directory, according to `object_announcement_policy`.

Python requests the bodies of uploads with `node_requests`, and `access_log_relay` streams a node's
access log. All other messages are calls (`neuro.cluster.coordination.member_calls`).
`warmup_scheduler` and `cache_warming` fill the cache of a new node from its peers.
"""
