"""The staleness budget: serving expired objects immediately, within a limit on outdated ones.

`budget` estimates the probability that an object has changed and enforces the limit. `serve_stale`
connects it to requests, revalidations and purges.
"""
