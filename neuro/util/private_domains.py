"""DNS suffixes that cannot be registered, so that their names exist only in private networks."""

from typing import Final

PRIVATE_SUFFIXES: Final = (
    *(".localhost", ".local", ".internal", ".intranet", ".private", ".corp", ".home", ".lan"),
    ".home.arpa",
)
"""Domains reserved for private networks: RFC 6761, RFC 6762 (with appendix G) and RFC 8375."""
UNREGISTERED_SUFFIXES: Final = (".test", ".localdomain", ".svc", ".consul")
"""Other suffixes that cannot be registered: RFC 6761, and those of Linux, Kubernetes and Consul."""
