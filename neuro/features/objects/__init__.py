"""The object API, which stores objects that have no origin under /cache/.

`feature` connects `object_api` to the edge port. In a cluster, `object_cluster` reads and writes
the objects, `object_replica` keeps this node's copies current, and `object_repair` restores them.
"""
