"""Directories as origins: a confined HTTP server for each directory, behind the cache.

1. `servers` runs in the node, and starts and replaces the processes.
2. Each process runs `worker`, which confines itself with `neuro.util.sandbox`.
3. `responses` maps a request to a file. `neuro.util.served_directory` decides what is permitted,
   and `media_types` gives the Content-Type.
4. `versions` keeps each response to one version of its file.
"""
