"""What a cluster promises, tried on a running one."""
