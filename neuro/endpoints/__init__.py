"""The endpoints on the edge port that Python serves.

`router` selects the handler for a request. `object_api` stores objects that have no origin under
/cache/. In a cluster, `object_cluster` reads and writes them, `object_replica` keeps this node's
copies current, and `object_repair` restores lost ones.
"""
