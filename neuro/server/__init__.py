"""The node process: the composition root that wires all components together.

In the order of a node's life:

1. `supervisor` starts this process, and replaces it after a crash or for a restart.
   `handover_changes` carries an operator's changes over to the next one.
2. `lifecycle` runs the event loop and handles signals. `startup_resources` acquires the data
   directory and the ports, and `auth_token_loader` reads the tokens.
3. `edge_settings` converts the configuration for the edge. `site_availability` decides which sites
   are down because of a missing file, link or certificate, and which changes are rejected.
4. `assembly` lists the features, and `node` enters them and the other services in order, such as
   `cache_sharing_service` and `access_log_controller`.
5. `request_history` stores the traffic statistics that zig/src/shared/request_history.zig samples,
   and `savings` counts the avoided misses. `reports` produces status, alerts and analytics, and
   merges those of the members. `cache_sharing_status` has the schema of one section.
6. `admin` serves them, with the dashboard, on the admin port. `admin.lazy_app` loads the web
   framework on demand.
7. `reload` applies configuration changes, and `config_file_digests` detects replaced files.
"""
