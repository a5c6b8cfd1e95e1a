"""The staleness budget: serving expired objects immediately, within a limit on outdated ones.

`budget` enforces the limit and decides which objects to serve stale. Its learned policy observes
`change_history`. `budget_pool` shares the limit between the nodes of a cluster. `serve_stale`
connects them to requests and revalidations.
"""
