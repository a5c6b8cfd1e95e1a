"""Stress test of a real node over HTTP/1.1, TLS, HTTP/2 and HTTP/3, under guard pages.

It covers what the engine's simulation replaces with a model: the kernel, concurrent threads, the
protocol libraries and the control plane. A seed selects the configuration and the objects, but the
host decides the order of events.

- `site` defines the objects and the node's configuration.
- `origin` serves the objects with random faults, and `hostile_headers` has the invalid values.
- `exchanges` generates requests, and checks every byte of their responses.
- `http1` and `multiplexed` are the clients.
- `runner` starts all of them, and adds purges and reloads.
- `guard_pages.c` makes a use after free or an overrun crash the node at once.
"""
