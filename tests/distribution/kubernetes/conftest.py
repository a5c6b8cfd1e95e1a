"""The tests on a real cluster run only when named, which `make test-kubernetes` does."""

collect_ignore = ["test_cluster.py"]
