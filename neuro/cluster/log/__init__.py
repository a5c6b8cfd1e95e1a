"""Durable state of one Raft member: identity, write-ahead log (WAL) and snapshots.

`storage` opens a data directory and combines `identity`, `wal` and `snapshots`. `wal_writer` does
group commit off the event loop, `recovery` has the offline tools, and `disk` is the file interface
that tests replace to inject faults.
"""
