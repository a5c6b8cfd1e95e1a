"""The staleness budget: serving expired objects immediately, within a limit on outdated ones.

`budget` enforces the limit and decides which objects to serve stale, from the observations in
`change_history`. `retention` decides which expired objects stay cached. `serve_stale` connects them
to requests, revalidations and purges.
"""
