"""Python's side of the proxy. The engine serves the requests of all sites (zig/src/fetch).

`site_table` holds the sites, and `engine_fetches` publishes their settings and records the engine's
reports. `engine_event_dispatcher` reads the engine's events. It passes requests for the node
itself, such as those of the object API, to `router`.
"""
