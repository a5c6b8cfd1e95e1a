"""The logic that decides which pages of a site to check for changes and when, and which cached
pages may be served after their TTL. It does no I/O and has no clock, so it can be simulated.
"""
