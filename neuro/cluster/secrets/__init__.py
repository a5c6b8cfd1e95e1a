"""Storage for secrets such as ACME account keys and site certificates.

`local_store` keeps them in files, and `cluster_secrets` in the replicated log. `replicated_store`
uses the files on a single node and the log in a cluster.
"""

from typing import Final

GENERATION_SECRET: Final = "generation"  # noqa: S105 (a key name)
"""Replicated value that changes whenever the session ticket keys must be replaced."""
