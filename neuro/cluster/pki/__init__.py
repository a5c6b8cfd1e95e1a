"""Public key infrastructure for mutual TLS within a cluster.

`ca` creates the certificate authority (CA) and issues certificates, `cert_renewal` extends them,
and `trust_store` handles revocation and CA rotation. `key_list` names the keys that a
cluster with a managed CA accepts.
"""
