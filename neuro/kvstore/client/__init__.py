"""Client library for the KV store.

`client` is the asyncio client and `blocking` wraps it for command line tools. `retry` decides when
and where to retry, and `connection` multiplexes requests.
"""
