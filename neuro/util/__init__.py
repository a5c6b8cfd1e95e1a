"""Small building blocks without knowledge of caching.

`service` and `tasks` structure background work, `clock` gives it the time, and `token_bucket`
limits its rate. `listener` accepts connections, with `tls_server` and `handshake_queue`.
`worker_process` runs a helper, which `sandbox` confines. `record_table` keeps compact histories,
and `atomic_files` replaces files.
"""
