"""The staleness budget: serving expired objects immediately, within a limit on outdated ones.

`budget` enforces the limit and decides which objects to serve stale, from the observations in
`change_history`. `budget_pool` shares the limit between the nodes of a cluster. `serve_stale`
connects them to requests, revalidations and purges.
"""
