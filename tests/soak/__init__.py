"""Soak tests: real processes, disks and sockets under random faults, for minutes or hours.

A seed selects the faults, but the host decides the order of events, so a run is not exactly
reproducible. `tests/kvstore/sim` is the deterministic counterpart.

`make soak` tests the KV store: `members` runs the cluster and its disks, `faults` injects faults,
and `rounds` runs clients and checks their history.

Other entry points:
- `stress` has the workloads for the cache: faulty traffic, the disk, ranges, sharing and bursts.
- `objects`, `join` and `zone` test the object API, node joins and DNS in network namespaces.
- `operations` stops and pauses nodes, restores and wipes etcd, and checks that nothing is lost.
- `scaling` removes, adds and rebuilds nodes while clients upload objects.
- `upgrade` and `package_upgrade` upgrade a cluster and the Debian package from an earlier commit.
- `etcd_overload` makes 100 members log in to an etcd that has little CPU time.

The KV soak, `objects`, `operations`, `scaling`, `sites` and `stress sharing` accept
`--control-plane etcd`.
"""
