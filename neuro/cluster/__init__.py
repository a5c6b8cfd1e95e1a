"""The CDN's cluster: the metadata that nodes share, and how nodes join and authenticate each other.

Nodes never replicate cached content. They append commands to one totally ordered log, and each node
applies that log to its own copy of the metadata: live nodes, the object directory, uploaded
objects, purges, access patterns and the system table. Lookups therefore read local memory. The log
is either that of the built-in KV store (`neuro.kvstore`) or a range of keys in etcd. Health
reports and confirmations need no consensus, and travel directly between the nodes.

A package imports only from packages below it; pyproject.toml has the exact layers.

    lifecycle             Starts and stops all of this on one node; status, backups and draining
    coordination          What the cache calls: leases, health, announcements, purges and uploads
    join                  Join tokens, the managed CA, certificate renewal and member removal
    system                The system table: revisions, certificates, models and member records
    backends              The `ReplicatedLog` interface, on Raft and on etcd
    metadata              The commands and the deterministic state machine that applies them
    pki                   The cluster's CA, its certificates and its list of accepted keys

Start with `metadata.control_plane_interfaces`, then read `coordination.control_plane`.

A change passes from `coordination` or `system` through the log of `backends` to the `metadata` of
every node. `metadata.owners` gives each owner its quota in the system table. `join.join_server`
admits a new member, and `join.revocation` locks out a removed one.

On Raft, three modules extend the KV store: `metadata.combined_state_machine` adds the metadata to
its log, `lifecycle.kv_extensions` adds operations to its API, and `pki.key_list` restricts the keys
that it accepts.
"""
