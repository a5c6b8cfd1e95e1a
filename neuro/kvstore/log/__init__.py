"""Durable state of one Raft member: identity, write-ahead log (WAL) and snapshots.

`storage` opens a data directory and combines `member_identity_file`, `wal` and `snapshots`.
`wal_writer` does group commit off the event loop, `offline_recovery` has the offline tools, and
`filesystem_interface` is the file interface that tests replace to inject faults.
"""
