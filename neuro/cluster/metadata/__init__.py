"""The replicated metadata of the cache: who holds what, who is there, what was purged.

Owns the state machine beside the key-value store, and the bytes of its commands. Never reads a
clock, opens a file or draws a random number: equal logs give equal bytes of state on every member.
"""

from __future__ import annotations

from neuro.cluster.metadata.commands import COMMAND_MARK, Op, make_command
from neuro.cluster.metadata.node_registry import NodeRecord
from neuro.cluster.metadata.state_machine import MetadataMachine

__all__ = ["COMMAND_MARK", "MetadataMachine", "NodeRecord", "Op", "make_command"]
