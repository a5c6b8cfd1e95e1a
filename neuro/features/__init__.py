"""The features of a node, one package each. `neuro.edge.feature` defines what they can contribute.

In the order in which a request meets them:

- `dns` gives a client the address of a nearby node.
- `tls` obtains and installs certificates.
- `objects` serves the object API, and `purge` removes cached responses.
- `images` converts the origin's images.
- `learning` predicts the next requests, and decides what to prefetch, keep and serve stale.
- `advice` and `explain` report why responses are not cached.
- `rollout` applies configuration revisions to the nodes of a cluster.

Features do not import each other. `neuro.server.assembly` constructs and connects them.
"""
