"""State machine of the replicated key-value (KV) store.

It holds the state behind the client API: keys with revisions, leases, client sessions, and the
revision history that watches read. It is deterministic: it does not read a clock, open a file or
use random numbers. Time advances only through `TICK` log entries, so the same log produces the same
state, byte for byte, on every member.

Start with `state_machine`, which applies log entries and serves reads. `commands` defines the
encoding of commands, `apply` their effects and `command_result` their results. `state` holds the
data, using `ordered_keys`, `revision_history`, `leases` and `sessions`. `snapshot_codec` serializes
it, `watch` streams changes, `clock_tick_scheduler` advances time, and `limits` lists the size
limits.
"""

from __future__ import annotations

from neuro.kvstore.state_machine.clock_tick_scheduler import Ticker
from neuro.kvstore.state_machine.command_result import CommandResult
from neuro.kvstore.state_machine.commands import Command, Op, make_payload, make_recovery_payload
from neuro.kvstore.state_machine.limits import find_key_error
from neuro.kvstore.state_machine.revision_history import Change, ChangeSet, Record
from neuro.kvstore.state_machine.state_machine import KvStateMachine, Page
from neuro.kvstore.state_machine.watch import Watch, WatchBatch

__all__ = [
    "WatchBatch",
    "Change",
    "ChangeSet",
    "Command",
    "KvStateMachine",
    "Op",
    "CommandResult",
    "Page",
    "Record",
    "Ticker",
    "Watch",
    "find_key_error",
    "make_payload",
    "make_recovery_payload",
]
