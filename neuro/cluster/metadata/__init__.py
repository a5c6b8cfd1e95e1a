"""Replicated cache metadata: the object directory, node registry, purges and secrets.

`control_plane_interfaces` defines the interfaces that the cache uses. `state_machine` applies the
`commands` to `node_registry`, `tables` and the native directory. It is
deterministic: it uses no clock, I/O or randomness, so equal logs give byte-identical state on every
member. On Raft, `combined_state_machine` lets it share one log with the KV store.
"""

from __future__ import annotations

from neuro.cluster.metadata.commands import COMMAND_MARK, Op, make_command
from neuro.cluster.metadata.node_registry import NodeRecord
from neuro.cluster.metadata.state_machine import MetadataStateMachine

__all__ = ["COMMAND_MARK", "MetadataStateMachine", "NodeRecord", "Op", "make_command"]
