"""Rollout of cluster configuration revisions, with a canary phase and rollback.

Every node validates a new revision, one canary node runs it, and then all nodes activate it or it
is aborted.

1. A revision comes from the admin API (`routes` and `revision_admin_commands`), or from a node's
   own file (`file_importer`). `site_edit_warnings` supports the dashboard's site forms.
2. `revision_store` replicates it, with the state of the pure `state_machine`.
3. `reconciler` drives each node through `node_interfaces`. `dry_run` and
   `origin_connectivity_check` validate the revision.
4. `canary_cache_isolation` and `canary_response_counts` isolate and measure the canary.
5. `report_exchange` carries each node's results to the node that needs them.
6. `revision_recovery` writes a node's saved revision back if the log has lost it.

`feature` connects these to a node, and `status` has the schemas.
"""
