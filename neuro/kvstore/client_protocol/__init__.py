"""Definitions that the KV API's server and its clients share.

These are the error types, request size limits, client roles, the status response and the JSON
encoding of byte strings. Command line tools import this package, so it must stay cheap to import.
"""
