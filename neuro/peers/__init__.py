"""Cache sharing between the nodes of a cluster.

`selection` chooses the peers to query for a key. `client` and `response_handler` request objects
from them, `listener`, `request_server` and `service` serve them, and `protocol` defines the
headers. `object_directory_announcer` publishes large and popular objects in the replicated object
directory, according to `object_announcement_policy`. `cache_warming` fills the cache of a new node
from its peers.
"""
