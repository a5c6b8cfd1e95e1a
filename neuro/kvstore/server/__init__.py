"""Server side of the KV API.

`server` listens, `connection` decodes and dispatches requests, `handlers` and `streams` implement
the operations, and `response_writer` sends responses within the limits of `backpressure`. An
application adds its own operations through `extensions`.
"""
