"""Load on a cluster: what is asked for, by whom, and how long the answers took."""
