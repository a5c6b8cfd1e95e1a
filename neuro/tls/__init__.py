"""TLS certificates for the edge: from files, from an internal CA, or through ACME.

`service` is the entry point. `certificate_store` installs and reloads certificates, which come from
`pem`, `internal_ca` or `acme_issuer` (with `acme_client` and `acme_challenges`). `session_tickets`
rotates ticket keys, and `metrics` exports expiry times.
"""
