"""The system table: small values that all nodes need, such as revisions, certificates and models.

`neuro.cluster.metadata.owners` divides it by key prefix, and gives each owner a quota. KV clients
cannot reach it.

    table             The interface, notifications, and files that take several entries
    local_table       The table in files, for a node without a cluster
    cluster_table     The table in the replicated log, on Raft or etcd
    mirrored_table    Both, for values that must be readable without a quorum
"""
