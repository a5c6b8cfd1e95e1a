"""How the costs of the control plane grow with a cluster; see decision 0150."""
