"""Settings of the Raft driver. Those of the Raft core are in `neuro.raft.options`."""

from __future__ import annotations

from dataclasses import dataclass

from neuro.kvstore.replica.feature_versions import VERSION


@dataclass(frozen=True, slots=True)
class DriverSettings:
    """Thresholds for a member's snapshots, log compaction, admission limits and hash checks."""

    snapshot_entry_count: int = 100_000
    snapshot_log_bytes: int = 64 << 20
    """A snapshot is taken after this many entries or bytes. It costs as much CPU as a few thousand
    writes, and the log between snapshots is kept in memory.
    """
    quiet_snapshot_ms: int = 600_000
    quiet_log_bytes: int = 2 << 20
    """With few writes, the log would take a day to reach those limits. After this time, it is
    enough that the new entries use this much memory, and more than the size of the last snapshot.
    """
    entry_count_kept: int = 5_000
    """Entries kept after a snapshot, for peers that lag slightly. Fewer are kept if they are larger
    than both `quiet_log_bytes` and the snapshot.
    """
    space_reserve_bytes: int = 64 << 20
    """Free disk space below which only commands that free space are accepted."""
    proposals_pending_max: int = 100_000
    proposals_pending_bytes_max: int = 128 << 20
    """Count and size limits of in-flight commands, above which clients get `busy`. They are twice
    the core's limit on uncommitted entries. The count also limits in-flight reads.
    """
    housekeeping_ms: int = 1_000
    compare_ms: int = 60_000
    """Interval between state hash checks under light write load. Each costs two small entries."""
    default_client_port: int = 0
    """Client port that the membership lists for this member if none was specified. The member
    publishes its actual port in place of this one.
    """
    version: int = VERSION
    """Feature version that this member reports. Tests lower it to act as an older build."""
