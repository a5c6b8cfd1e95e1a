"""The endpoints on the edge port that Python serves.

`router` selects the handler for a request. `object_api` stores objects that have no origin under
/cache/. `cluster_read_write` reads and invalidates them across the cluster, and
`cluster_blob_transfer` uses the same mechanism to transfer files between nodes.
"""
