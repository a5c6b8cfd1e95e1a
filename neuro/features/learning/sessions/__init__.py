"""Stage 1 of prediction: from access records to sessions.

`neuro.native.Navigation` keeps the sessions. `object_reader` gives it the URL behind a record, and
`variants` the request headers that selected the response. `access_patterns` publishes sessions to
the cluster, and `access_log_parser` reads them from the log of any web server.
"""
