"""Small building blocks without knowledge of caching.

No data passes through them as a whole, so they are listed by topic:

- Background work: `service` and `tasks`. `tasks.run_in_slices` bounds the work between two
  requests, and `tasks.Watcher` lets an idle node sleep. `token_bucket` limits a rate, and
  `backoff` spaces retries.
- Time: `clock`, and `scaled_clock` for replayed traffic. `deadlines` lets tests lengthen the time
  limits.
- Connections: `listener` accepts them, `handshake_queue` schedules their handshakes, and
  `tls_server` computes those in a thread. `client_networks` defines which addresses count as one
  client. `fd_limits` divides the file descriptors, and `system_trust_store` finds the CA
  certificates.
- Helper processes: `worker_process` runs one, `sandbox` confines it, and `worker_jobs` is its main
  loop. `served_directory` decides which files may be published. `own_command` has the command that
  starts this program.
- This host: `config_paths`, `linux_process`, `local_node_discovery` and `port_owner` find its
  configuration, processes and ports. `atomic_files` replaces files, and `stored_format` loads and
  saves those that have a version.
- The single binary: `unpacked_program` finds its files, and `ml_runtime_loader` loads the machine
  learning libraries on demand. zig/launcher/unpack_dir.zig removes unused versions.
- Values: `key_parts` parses a cache key, whose variants and suffixes are in
  `neuro.engine.cache.key`. The others are `units`, `url_encoding`, `private_domains` and
  `node_ids`.
- Tables: `bounded_table` is a dictionary that evicts its oldest entry, and `record_table` keeps
  compact histories per URL or client.
- `invariants` has the assertions.
"""
