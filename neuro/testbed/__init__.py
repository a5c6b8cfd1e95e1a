"""Local test clusters and load generation for `neurocache test`.

Start with `cluster`, which starts and stops real node processes on this host, and `cluster_state`,
which persists a cluster between commands. `demo` has the demo origin and its visitors, which
`demo_cluster` runs. `checks` verifies a running cluster, `bench` and `load` measure it, and
`monitoring` records its health.

This package prints nothing; `neuro.cli` does that. A node under test is a plain `neurocache serve`
process with no knowledge of this package.
"""
