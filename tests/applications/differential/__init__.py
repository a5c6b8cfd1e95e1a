"""Differential test: an application must behave the same behind NeuroCache as without it.

Each generated request is sent twice, once to a real origin and once through a node. The test
compares what the application received and what the client decoded. The origin is the oracle, so no
module has an expected response for a particular request.

- `origins` runs nginx, Django under Gunicorn, and Node.js. All three serve `resources`.
- `sites` builds sites that contain every pair of origin, recipe and entry of `features.toml`.
- `site_model` applies the changes that a site's rules ask for to the direct exchange.
- `workload` generates the requests, and `client` sends them with libcurl.
- `runner` takes each site through every protocol and cache state, a reload and a restart.
- `comparison` finds the differences, and `permitted` is the list of those that are documented.

Run it with `make soak NAME=differential`.
"""
