"""Raft consensus core without I/O, in the style of etcd-io/raft.

Messages, time and proposals go in, and a `Ready` with the effects comes out:

    node.step(message, now)   node.tick(now)   node.propose(payloads, now)   ...
    ready = node.ready()      # The effects to perform, or None.
    node.advance(number, now) # Everything up to that Ready is durable.

`node` is the public API. `message_validation` checks each of a peer's `messages`, and `dispatch`
applies `non_member_message_filter` and calls the handler. The algorithm is in `election`,
`replication`, `proposals`, `read_index`, `membership` and `leadership_transfer`, which share
`leader_actions` and `quorum`. They change `member_state`, with its `log`, its `configuration` and
each peer's `progress`. `ready` defines the effects. The basic definitions are in `types`,
`options`, `errors` and `fast_frozen_dataclass`.

The caller must process each Ready in this order:

1. Send `messages` immediately. They are a leader's, or make no claim about this node's disk, so
   followers can write in parallel with this node.

2. Persist `snapshot`, then `entries`, then `hard_state`, with one write and one fsync. An entry
   replaces everything at and after its index. One fsync may cover many Readies. If `must_sync` is
   false, only the commit hint changed and the fsync can be skipped. A failed write or fsync is
   fatal for the member and is never retried.

3. Only then send `messages_after_persist` and call `advance(number)`, both in Ready order, and
   never while an earlier Ready is not yet durable. The leader's own log counts toward commitment
   from this step on.

4. Restore the state machine from `snapshot`, then apply the `committed` entries in order. They are
   already durable, so steps 2 and 4 may overlap, except for `snapshot`.

5. Serve each of `reads` once the applied index reaches its `index`, or fail it if its code is not
   OK. `proposals` give each proposal's log position: acknowledge it when an entry of that term is
   applied at that index.

`ready()` may be called again before the previous Ready is durable. A leader thus keeps sending
while its disk is busy, and many proposals share one write.

The core reads no clock, opens no file and uses only seeded randomness, so the simulator and the
server run the same code.

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), cited as "dissertation".
"""

from __future__ import annotations

from neuro.native import LogStore
from neuro.raft.configuration import Change, ChangeKind, Configuration
from neuro.raft.errors import (
    Busy,
    ChangePending,
    Code,
    InvalidChange,
    InvalidTransfer,
    NotLeader,
    PayloadTooLarge,
    RaftError,
    Transferring,
)
from neuro.raft.member_state import RandomSource, Role
from neuro.raft.messages import Message
from neuro.raft.node import EMPTY_BASE, Node, bootstrap_snapshot
from neuro.raft.options import Options
from neuro.raft.progress import PeerStatus, ProgressState
from neuro.raft.ready import Leadership, ProposalState, ReadState, Ready
from neuro.raft.types import (
    NO_NODE,
    Entry,
    EntryKind,
    HardState,
    LogIndex,
    NodeId,
    RequestId,
    SnapshotMeta,
    Term,
)

__all__ = [
    "EMPTY_BASE",
    "NO_NODE",
    "Busy",
    "Change",
    "ChangeKind",
    "ChangePending",
    "Code",
    "Configuration",
    "Entry",
    "EntryKind",
    "HardState",
    "InvalidChange",
    "InvalidTransfer",
    "Leadership",
    "LogIndex",
    "LogStore",
    "Message",
    "Node",
    "NodeId",
    "NotLeader",
    "Options",
    "PayloadTooLarge",
    "PeerStatus",
    "ProgressState",
    "ProposalState",
    "RaftError",
    "RandomSource",
    "ReadState",
    "Ready",
    "RequestId",
    "Role",
    "SnapshotMeta",
    "Term",
    "Transferring",
    "bootstrap_snapshot",
]
