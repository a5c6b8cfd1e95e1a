"""Rollout of cluster configuration revisions, with a canary phase and rollback.

Every node validates a new revision, one canary node runs it, and then all nodes activate it or it
is aborted. `state_machine` is the pure state machine, `revision_store` replicates it, `reconciler`
drives each node, and `revision_admin_commands` implements push and rollback. `dry_run` and
`origin_connectivity_check` validate a revision. `canary_cache_isolation` and
`canary_response_counts` isolate and measure the canary. `file_importer` submits a node's own file.
"""
