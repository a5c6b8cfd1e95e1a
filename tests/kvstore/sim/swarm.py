"""Parameters of a run, derived from its seed: cluster size, limits and enabled faults.

Omitting some faults from some runs finds more bugs than enabling all of them in every run (Groce et
al., "Swarm Testing", 2012).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from neuro.raft import Options
from tests.kvstore.sim.rng import Rng

FAULTS = (
    "crash",
    "crash_all",
    "pause",
    "partition",
    "isolate_leader",
    "one_way",
    "bridge",
    "clog",
    "weather",
    "disk_slow",
    "disk_hang",
    "disk_eio",
    "disk_eio_write",
    "disk_full",
    "disk_flip",
    "disk_stale",
    "wipe",
    "clock_jump",
    "clock_freeze",
    "clock_drift",
    "transfer",
    "member_add",
    "member_remove",
    "member_replace",
    "member_learner",
    "member_demote",
    "member_rejoin",
    "snapshot",
    "unreachable",
    "campaign",
    "burst",
    "usurp",
    "stall_leader",
    "transfer_cut",
    "joint_cut",
    "crash_big_write",
    "usurp_members",
    "disk_older",
    "voter_down",
)

LATE_FAULTS = ("joint_cut", "crash_big_write", "usurp_members")
"""Drawn after everything else, so that a seed from before they came keeps its shape."""

REPAIR_FAULTS = ("disk_older", "voter_down")
"""Faults that the cluster repairs by itself. `add_repairs` enables them in 1/3 of the runs."""

EFFECTS = (
    "message_drop",
    "message_duplicate",
    "message_delay",
    "message_corrupt",
    "message_reset",
    "message_reorder",
    "message_cut",
    "message_clog",
    "kill",
    "restart",
    "crash_installing",
    "crash_writing",
    "crash_after_start",
    "disk_lost_write",
    "disk_torn_write",
    "disk_failed_write",
    "disk_failed_sync",
    "disk_failed_member",
    "disk_full_write",
    "disk_stale_sector",
    "disk_stale_batch",
    "damage_refused",
    "snapshot_taken",
    "log_compacted",
    "snapshot_installed",
    "snapshot_second_offer",
    "alarm",
    "older_disk_restored",
    "older_disk_detected",
    "voter_replaced",
    "write_no_space",
    "lease_expired",
    "watch_change",
    "watch_compacted",
)
"""Effects that the faults must have caused. Each is counted where it occurs."""


@dataclass(frozen=True)
class Swarm:
    """One run's shape."""

    voter_count: int
    options: Options
    faults: tuple[str, ...]
    fault_gap_ms: int
    snapshot_every: int
    entry_count_kept: int
    client_count: int
    is_pre_vote_mixed: bool
    key_count: int
    think_ms_max: int
    segment_bytes: int
    watcher_count: int
    holder_count: int
    learner_count: int = 0
    region_count: int = 0


def draw_swarm(chance: Rng, *, may_repair: bool = True) -> Swarm:
    """Draw the parameters of a run from its random stream."""
    has_steady_clocks = chance.randrange(4) == 0  # Only then is the duration of key leases checked.
    early = [name for name in FAULTS if name not in (*LATE_FAULTS, *REPAIR_FAULTS)]
    faults = tuple(name for name in early if chance.randrange(100) < 55)
    if has_steady_clocks:
        faults = tuple(name for name in faults if name not in ("clock_jump", "clock_freeze"))
    options = Options(
        heartbeat_ms=100,
        election_timeout_ms_min=500,
        election_timeout_ms_max=1_000,
        pre_vote=chance.randrange(4) != 0,
        append_bytes_max=chance.choice((200, 2_000, 1 << 20)),
        inflight_count_max=chance.choice((1, 3, 64)),
        inflight_bytes_max=chance.choice((600, 1 << 20)),
        uncommitted_bytes_max=chance.choice((8_000, 1 << 20)),
        entry_bytes_max=4_000,
        apply_bytes_max=chance.choice((300, 1 << 20)),
        snapshot_timeout_ms=chance.choice((500, 1_000, 2_000)),
        disk_stall_ms_max=1_500,
    )
    swarm = Swarm(
        voter_count=chance.choice((1, 2, 3, 3, 3, 3, 4, 5, 5, 5)),
        options=options,
        faults=faults,
        fault_gap_ms=chance.choice((150, 400, 400, 1_000)),
        snapshot_every=chance.choice((5, 20, 60, 10_000)),
        entry_count_kept=chance.choice((0, 3, 20)),
        client_count=chance.choice((2, 4, 6)),
        is_pre_vote_mixed=chance.randrange(4) == 0,
        key_count=chance.choice((1, 2, 5)),
        think_ms_max=chance.choice((50, 200, 600)),
        segment_bytes=chance.choice((1_024, 4_096, 16_384)),
        watcher_count=chance.choice((1, 2)),
        holder_count=chance.choice((0, 1, 2)),
    )
    delayed = replace(options, commit_delay_ms=chance.choice((0, 0, 5, 50)))
    late = tuple(name for name in LATE_FAULTS if chance.randrange(100) < 55)
    swarm = replace(swarm, options=delayed, faults=(*swarm.faults, *late))
    return add_repairs(swarm, chance) if may_repair and chance.randrange(3) == 0 else swarm


def add_repairs(swarm: Swarm, chance: Rng) -> Swarm:
    """Add learners that wait to replace a voter, and make `REPAIR_FAULTS` frequent."""
    voter_count = max(3, swarm.voter_count)
    return replace(
        swarm,
        voter_count=voter_count,
        learner_count=chance.choice((0, 1, 2)),
        region_count=chance.choice((0, 2, 3)),
        options=replace(swarm.options, voter_count_max=voter_count, voter_silent_ms_max=1_000),
        faults=(*swarm.faults, *REPAIR_FAULTS * 2, *("disk_older",) * 4),
    )
