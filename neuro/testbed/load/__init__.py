"""Load generation for local clusters.

`workload` builds the requests and `trace_readers` reads them from access logs. `generator` starts
the `worker` processes that send them, and aggregates throughput and latency.
"""
