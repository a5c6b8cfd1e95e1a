"""Storage for TLS secrets such as ACME account keys and site certificates.

`local_store` keeps them in files, and `replicated_store` also shares them across a cluster.
"""

from typing import Final

GENERATION_SECRET: Final = "generation"  # noqa: S105 (a key name)
"""Replicated value that changes whenever the session ticket keys must be replaced."""
