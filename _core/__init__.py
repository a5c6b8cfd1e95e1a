"""Cython extension modules. Import them through neuro.native or neuro.framing.

`slab` and `engine` bind the Zig library (zig/include/neurocache.h). The others are hot paths
written in Cython: `headers` (HTTP headers), `frame` (wire codec), `raft_entries` and `sync_thread`
(Raft log), `metadata_table` (object directory), `predict` (prefetch model) and `load_generator`
(benchmarks).
"""
