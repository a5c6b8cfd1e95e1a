"""The object API, which stores objects that have no origin under /cache/.

1. `feature` connects `object_api` to the edge port, and `stored_objects` represents an upload in
   the cache.
2. In a cluster, `object_cluster` writes and reads the objects, and
   `neuro.cluster.metadata.object_table` orders the writes.
3. `object_replica` keeps this node's copies current.
4. `object_repair` restores the copies that were lost.
"""
