"""Keeps the tests with real S3 servers out of the suite. `make test-buckets` names them."""

import pytest

collect_ignore = ["test_servers.py"]
pytest.register_assert_rewrite("tests.applications.buckets.checks")
