"""The control side of the caching proxy, and the interface through which features extend it.

In the order in which a request passes through them:

- `sites` compiles the site table and its rules. `geo_databases` loads the files for country and ASN
  conditions (zig/src/net/geo_database.zig). `site_cutoffs` makes all cached responses of a site
  outdated, as after a change of its settings.
- `router` passes on the requests that the node serves itself.
- `peers` fetches a miss from another node, and `origins` from an origin. `files` serves a directory
  as an origin.
- `engine_fetches` configures and records the engine's fetches.
- `parsing` reads pages and sitemaps in a sandboxed worker.

`service` owns the engine, the sites and the origin pools. `feature` defines what a feature can
contribute, and `api` how it declares an admin route.
"""
