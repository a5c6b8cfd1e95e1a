"""A differential test in a browser: a site must behave the same with and without NeuroCache.

Each seeded visit runs twice in a new browser profile, once directly and once through a node. After
every step, the test compares what the page shows and what the origin has received.

- `shop.py` is the application, and `workers.js` has its service workers.
- `visits.py` defines the sites and generates the visits.
- `visitor.py` performs one visit, behind a SOCKS proxy that selects the origin or a node.
- `proxies.py` runs nginx or Caddy in front of a node.
- `permitted.py` has the differences that docs/reference/browser-differences.md lists.
- `runner.py` starts the servers and compares the results.

`make soak NAME=browser` runs every proxy, and none, with one node, with three, and with two that
redirect to each other.
"""
