"""Every kind of file in a node's data directory, with the version of its format.

The declarations are in one module, because a node checks all versions before it loads a feature or
changes a file. To change a format, raise its version here, and give its loader a decoder for the
previous one. docs/development/internals/state.md has the steps.
"""

from __future__ import annotations

from typing import Final

from neuro.util.stored_format import StoredFormat

# -- Purges and background checks

PURGE_OUTBOX: Final = StoredFormat("purge-outbox", "purge-outbox/*")
SITE_CHANGES: Final = StoredFormat("site-changes", "site-changes")
SITE_SETTINGS: Final = StoredFormat("site-settings", "site-settings")

# -- Sites and origins

CHECKS: Final = StoredFormat("checks", "checks", 3)


def list_formats() -> list[StoredFormat]:
    """Return all formats that this module declares."""
    return [value for value in globals().values() if isinstance(value, StoredFormat)]
