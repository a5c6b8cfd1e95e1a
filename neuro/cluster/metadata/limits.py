"""Size limits of the replicated metadata.

They affect the results of commands, so members with different limits would diverge. Changing one is
a format change.
"""

from __future__ import annotations

from typing import Final

ENTRY_COUNT_MAX: Final = 4_000_000
"""Maximum directory entries, about 400 MB. Further objects are not shared between nodes."""
SWEEP_ENTRY_COUNT: Final = 8_192
"""Entries scanned per command while a node's slot is being freed. This takes under 0.1 ms, and 1
million entries take 122 commands.
"""
NODE_COUNT_MAX: Final = 4_096
"""Nodes that hold a lease. As many again are remembered after their lease has ended."""
ADDRESS_BYTES_MAX: Final = 1_024
PURGE_COUNT_MAX: Final = 131_072
PURGE_BYTES_MAX: Final = 16 << 20
"""Purge history kept for nodes that were down: over 10 minutes at 100 purges per second, with URLs
of up to 200 bytes. A node that missed more purges its entire cache.
"""
OBJECT_COUNT_MAX: Final = 1_000_000
OBJECT_KEY_BYTES_MAX: Final = 64 << 20
"""Uploaded objects, and the total length of their keys. A full table takes about 300 MB."""
DECISION_COUNT_MAX: Final = 16_384
DECISION_BYTES_MAX: Final = 8 << 20
"""Outcomes of object writes that are retained: more than the cluster decides while one is retried.
A node that missed more checks all of its copies.
"""
TOMBSTONE_COUNT_MAX: Final = 65_536
TOMBSTONE_BYTES_MAX: Final = 8 << 20
"""Keys whose last replaced or deleted version is remembered, and their total length. Once one is
forgotten, no copy that is older than that version can be written back.
"""
PATTERNS_BATCH_BYTES_MAX: Final = 64 << 10
PATTERNS_COUNT_MAX: Final = 4_096
PATTERNS_BYTES_MAX: Final = 8 << 20
"""Total size of retained access patterns: a few hundred thousand sessions."""
PATTERNS_AGE_S_MAX: Final = 7 * 24 * 3_600
"""Maximum age of access patterns. One week covers daily and weekly cycles."""
SYSTEM_VALUE_BYTES_MAX: Final = 64 << 10
"""Size of one value in the system table. `owners` has the quotas."""
