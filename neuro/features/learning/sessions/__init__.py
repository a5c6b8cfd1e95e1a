"""Stage 1 of prediction: grouping the requests in the access log into client sessions.

`neuro.native.Navigation` keeps the sessions. An access record has only a hash and a cache handle,
so `object_reader` finds its URL and the request headers that selected the response.
`access_patterns` publishes sessions to the cluster as training data, and `access_log_parser` reads
them from the log of any web server.
"""
