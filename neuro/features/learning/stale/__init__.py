"""The staleness budget: serving expired objects immediately, within a limit on outdated ones.

`budget` enforces the limit and decides which objects to serve stale, from the observations in
`change_history`. `budget_pool` shares the limit between the nodes of a cluster. `serve_stale`
connects them to requests, revalidations and purges.

After a fetch, the engine sends a `fetch_report`. `page_comparer` decides whether the content has
changed, apart from its `volatile_regions`. If it has, `variants` removes the page's other variants
on a site with checks.
"""
