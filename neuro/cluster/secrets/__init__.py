"""Storage for TLS secrets such as ACME account keys and site certificates.

`local_store` keeps them in files, and `replicated_store` also shares them across a cluster.
"""
