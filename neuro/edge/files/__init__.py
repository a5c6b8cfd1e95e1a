"""Directories as origins: a confined HTTP server for each directory, behind the cache.

`servers` runs in the node, and starts and replaces the processes. Each process runs `worker`, which
confines itself and serves the application in `responses`.
"""
