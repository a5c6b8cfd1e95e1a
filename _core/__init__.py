"""Cython extension modules. Import them through neuro.native or neuro.framing.

`slab`, `engine` and `caching` bind the Zig library (zig/include/neurocache.h). The others are hot
paths written in Cython: `frame` (wire codec), `raft_log_index`, `raft_entries` and
`wal_fsync_thread` (Raft log), `object_location_table` (object directory), `navigation` (sessions,
counts and GPT-2's inputs) and `policy_network` (PPO).
"""
