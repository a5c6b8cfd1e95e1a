"""TLS certificates for the edge: from files, from an internal CA, or through ACME.

`feature` is the entry point. In the order of a certificate's life:

1. It comes from a file, from `internal_ca`, or from `acme_issuer`, which uses `acme_client`.
   `acme_challenges` publishes the challenge responses. For DNS-01 through a provider or a hook,
   `dns_challenge` runs `dns_challenge_worker`.
2. `pem` loads and validates it, and `pem_index` keeps the results for the next start.
   `certified_names` finds the sites of an unusable one.
3. `certificate_store` installs and reloads it. `public_url` checks that clients can connect.
4. `certificate_cleanup` deletes unused entries.

`session_tickets` rotates the ticket keys, and `status` has the status types and metrics.
"""
