"""Definitions that the KV API's server and its clients share.

These are the error types, request size limits, client roles and the JSON encoding of byte strings.
`neurocache ctl` imports this package, so it must stay free of heavy imports.
"""
