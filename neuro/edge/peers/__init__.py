"""Cache sharing between the nodes of a cluster.

The engine requests objects from peers and serves them (zig/src/fetch/peers). `service` publishes
what it needs for that: the routes that `topology` chooses, and the pools and certificates of
`connections`. `object_directory_announcer` publishes large and popular objects in the replicated
object directory, according to `object_announcement_policy`. `cache_warming` fills the cache of a
new node from its peers.
"""
