"""Soak tests: real processes, disks and sockets under random faults, for minutes or hours.

A seed selects the faults, but the host decides the order of events, so a run is not exactly
reproducible. `tests/kvstore/sim` is the deterministic counterpart.

`make soak` tests the KV store: `cluster` runs the members, `networks` connects and partitions them,
`faults` injects faults, and `rounds` runs clients and checks their history.

Other entry points:
- `stress` sends faulty traffic in all protocols to a node under guard pages.
- `ranges` sends range requests in every order to origins that disagree.
- `disk` loads and kills a node whose cache is ten times its memory (`make soak NAME=disk`).
- `stampede` tests a flood of unique URLs, a cache stampede, and slow clients and origins.
- `sharing`, `join` and `zone` test peer fetches, node joins and DNS in network namespaces.
"""
