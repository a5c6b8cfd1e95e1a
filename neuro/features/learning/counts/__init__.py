"""Stage 2 of prediction: the counts of which URLs follow each other.

`neuro.native.UrlTable` keeps the counts. `table_file` saves them across restarts, and `erasure`
passes an operator's request to forget URLs to all nodes.
"""
