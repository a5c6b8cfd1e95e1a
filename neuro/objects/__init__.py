"""The object API: HTTP storage under /cache/ for objects that have no origin.

`api` handles the requests, `cluster_read_write` reads and invalidates objects across the cluster,
and `cluster_blob_transfer` uses the same mechanism to transfer files between nodes.
"""
