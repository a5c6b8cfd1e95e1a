"""Joining a cluster with a join token, and renewal of member certificates.

`join_token` defines the token and `token_registry` tracks issued ones. `join_protocol` defines the
signed messages, `join_server` serves them, and `cert_renewer` keeps a member's certificate valid.

`managed_ca` keeps the CA and the list of accepted keys in the log, `key_list_sync` distributes that
list, and `removal_check` lets a member find out that it is no longer on it.

`join_service` runs these on a node, and `revocation` locks out a removed member.
"""
