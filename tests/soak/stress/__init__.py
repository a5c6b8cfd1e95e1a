"""Stress tests of real nodes: `python -m tests.soak.stress WORKLOAD`.

They cover what the engine's simulation replaces with a model: the kernel, concurrent threads, the
protocol libraries and Python. A seed selects the configuration and the objects, but the
host decides the order of events.

`runner` starts the nodes and origins of one of the `workloads`, and checks the nodes afterwards.
`state` holds the results. The other modules generate the traffic of the `mixed` workload:

- `site` defines the objects and the node's configuration.
- `origin` serves the objects with random faults, and `hostile_headers` has the invalid values.
- `exchanges` generates requests, and checks every byte of their responses.
- `http1` and `multiplexed` are the clients.
- `guard_pages.c` makes a use after free or an overrun crash the node at once.
"""
