"""The staleness budget: serving expired objects without a wait, as long as few have changed.

A stale response is *outdated* if its revalidation finds that the content has changed. The budget
limits the share of such responses, for example to 1 in 1,000.

`budget` enforces the limit and decides which objects to serve stale. `change_history` computes the
inputs of its learned policy. `budget_pool` shares the limit between the nodes of a cluster.
`serve_stale` connects them to requests and revalidations.
"""
