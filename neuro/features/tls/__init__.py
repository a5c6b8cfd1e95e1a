"""TLS certificates for the edge: from files, from an internal CA, or through ACME.

`feature` is the entry point. `certificate_store` installs and reloads certificates, which come from
`pem`, `internal_ca` or `acme_issuer` (with `acme_client` and `acme_challenges`). `session_tickets`
rotates ticket keys, and `certificate_cleanup` deletes unused entries.
"""
