"""`neurocache up` and `join`: set up this host as a permanent cluster node with one command."""
