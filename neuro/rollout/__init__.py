"""Rollout of cluster configuration revisions, with a canary phase and rollback.

Every node validates a new revision, one canary node runs it, and then all nodes activate it or it
is aborted. `rollout` is the pure state machine, `revision_store` replicates it, `reconciler` drives
each node, and `commands` implements push and rollback. `dry_run` and `origin_check` validate a
revision. `canary` and `site_samples` isolate and measure the canary.
"""
