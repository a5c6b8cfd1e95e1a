"""Public key infrastructure (PKI) for mutual TLS within a cluster.

`ca` creates the certificate authority (CA) and issues certificates, `cert_renewal` extends them,
and `revocation_list` revokes them. `key_list` names the keys that a cluster with a managed CA
accepts. On a node, `peer_tls_contexts` loads and reloads the files, and `cert_expiry` reports when
they expire. `neuro.kvstore.mtls` verifies the certificates.
"""
