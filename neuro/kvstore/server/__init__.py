"""Server side of the KV store's client API.

`server` listens, `connection` decodes and dispatches requests, `handlers` and
`watch_snapshot_streams` implement the operations, and `response_writer` sends responses within the
limits of `backpressure`.
"""
