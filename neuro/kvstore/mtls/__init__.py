"""Mutual TLS (mTLS) between members, and between a member and its clients.

`certificates` reads the identity and role in a certificate and creates TLS contexts. `trust_store`
rejects revoked certificates and replaced CAs. The application issues the certificates.
"""
