"""Joining a cluster with a join token, and renewal of member certificates.

`join_token` defines the token and `token_registry` tracks issued ones. `join_protocol` defines the
signed messages, `join_server` serves them, and `cert_renewer` keeps a member's certificate valid.
"""
