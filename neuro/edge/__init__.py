"""The caching proxy of a node, and the interface through which features extend it.

`service` owns the engine, the sites and the origin pools. `feature` defines what a feature can
contribute. `router` passes on the requests that the node serves itself, `engine_fetches` configures
and records the engine's fetches, and `geo_databases` loads the GeoIP files.
"""
