"""The tunables of one member's shell: bytes, counts and milliseconds.

Owns the numbers and the reasons for them; those of the core are in `neuro.raft.options`.
"""

from __future__ import annotations

from dataclasses import dataclass

from neuro.cluster.feature_versions import VERSION


@dataclass(frozen=True, slots=True)
class DriverSettings:
    """When a member snapshots, compacts and refuses; bytes and counts."""

    snapshot_entry_count: int = 100_000
    snapshot_log_bytes: int = 64 << 20
    """A snapshot is taken when so much was applied since the last one. It costs each member as much
    processor time as some thousand writes, and the log between two is kept in memory."""
    entry_count_kept: int = 5_000
    """Entries kept behind a snapshot for peers that are a little behind."""
    space_reserve_bytes: int = 64 << 20
    """With less room than this, only commands that free space are taken."""
    proposals_pending_max: int = 100_000
    proposals_pending_bytes_max: int = 128 << 20
    """Commands of this member's clients that wait for their application, in count and bytes: past
    either, clients are told `busy`. Twice what the core lets a leader have uncommitted. As many
    reads may wait beside them."""
    housekeeping_ms: int = 1_000
    compare_ms: int = 60_000
    """A group that writes little has its states compared this often, by two small entries."""
    compare_idle_ms: int = 600_000
    """And one that writes nothing: memory may fail without a command."""
    version: int = VERSION
    """What this member says that it knows; tests have it play an older build."""
