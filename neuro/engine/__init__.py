"""Python bindings of the engine. Requests are served by the Zig code in zig/src, not here.

`settings` configures the engine. `event_dispatcher` reads its events, and passes on its `queries`
and the requests for the node's own endpoints, each as a `client_exchange`. `storage` wraps the
slab, `cache` the cache keys and stored responses, and `http` the HTTP parsers and caching rules.
"""
