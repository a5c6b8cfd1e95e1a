"""Stage 2 of prediction: the counts of which URLs follow each other.

`neuro.native.UrlTable` keeps them. `table_file` saves them across restarts, and `erasure`
replicates requests to forget URLs.
"""
