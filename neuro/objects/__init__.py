"""The object API: HTTP storage under /cache/ for objects that have no origin.

`api` handles the requests, `replication` reads and invalidates objects across the cluster, and
`cluster_blobs` uses the same mechanism to transfer files between nodes.
"""
