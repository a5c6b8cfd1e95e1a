"""The replicated key-value store: what committed commands mean.

Owns the state behind the client API: keys with revisions, leases, client sessions, and the history
that watches read. Never reads a clock, opens a file or draws a random number: time enters as an
entry of the log, so equal logs give equal bytes of state on every member.
"""

from __future__ import annotations

from neuro.cluster.kv.command_result import Outcome
from neuro.cluster.kv.commands import Command, Op, make_payload
from neuro.cluster.kv.limits import explain_key
from neuro.cluster.kv.revision_history import Change, ChangeGroup, Record
from neuro.cluster.kv.state_machine import KeyValueMachine, Page
from neuro.cluster.kv.ticker import Ticker
from neuro.cluster.kv.watch import Batch, Watch

__all__ = [
    "Batch",
    "Change",
    "ChangeGroup",
    "Command",
    "KeyValueMachine",
    "Op",
    "Outcome",
    "Page",
    "Record",
    "Ticker",
    "Watch",
    "explain_key",
    "make_payload",
]
