"""The etcd package."""
