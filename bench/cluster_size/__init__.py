"""How the costs of the control plane grow with a cluster; see docs/benchmarks/cluster-size.md."""
