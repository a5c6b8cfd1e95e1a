"""Interface to the cluster's totally ordered command log, backed by Raft or etcd.

Every node applies the same commands in the same order to its own `MetadataStateMachine`, so all
nodes reach the same state.

    ReplicaError
    ├── LeaseLost               lease_lost
    ├── LogUnavailable          log_unavailable
    └── CommandRejected         command_refused         reason
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.kvstore.state_machine import command_result as codes

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.cluster.metadata import MetadataStateMachine, Op
    from neuro.kvstore.state_machine import CommandResult

NO_IDENTITY = bytes(16)
"""Placeholder ID of a log that has not been reached since startup."""


class LeaseLost(ReplicaError):
    """The node's lease in the cluster has expired, so the node must register again."""

    code = "lease_lost"


class LogUnavailable(ReplicaError):
    """The command was not appended, because there is no quorum or no member is reachable."""

    code = "log_unavailable"


class CommandRejected(ReplicaError):
    """The command was committed, but the state machine rejected it with the code `reason`."""

    code = "command_refused"
    reason: str = ""


class ReplicatedLog(Protocol):
    """One node's view of the cluster's ordered command log. Use from one event loop only."""

    @property
    def node(self) -> int:
        """ID of the local node."""
        ...

    @property
    def identity(self) -> bytes:
        """16-byte ID of the log, or `NO_IDENTITY` while it is unknown."""
        ...

    @property
    def machine(self) -> MetadataStateMachine:
        """The local state machine. A snapshot restore replaces the object."""
        ...

    @property
    def cache_nodes(self) -> Collection[int]:
        """IDs of the members that run a cache, including those that are down."""
        ...

    @property
    def left_nodes(self) -> Collection[int]:
        """IDs of the nodes that have left at their shutdown, and that no operator has removed."""
        ...

    @property
    def has_peers(self) -> bool:
        """Whether other nodes exist or could join unnoticed, so this node must register."""
        ...

    async def wait_removal(self) -> None:
        """Wait until this node is known to have been permanently removed from the cluster."""
        ...

    async def wait_for_peers(self) -> None:
        """Wait until `has_peers` is true."""
        ...

    async def wait_current(self) -> None:
        """Wait until the local replica has caught up with the cluster once since startup."""
        ...

    async def propose(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        """Append a command and return its result once it has been applied locally.

        A JOIN begins a lease. Its result has the `epoch` that identifies its later commands.

        Raises:
            LeaseLost: The lease of `epoch` has expired. The command had no effect.
            LogUnavailable: The command was not appended.
            OutcomeUnknown: The command may have been appended, or may still be.
            CommandRejected: The state machine rejected the command.
        """
        ...

    async def renew(self, *, timeout_ms: int) -> None:
        """Extend this node's lease, and wait for all commands committed so far. Writes nothing.

        Raises:
            LeaseLost: The lease has expired.
            NeuroCacheError: The cluster is unreachable.
        """
        ...

    def is_member(self, node: int) -> bool:
        """Whether a node that has passed the transport's authentication belongs to the cluster."""
        ...

    async def compact_history(self) -> None:
        """Discard this node's copy of past commands, keeping only the current state.

        Raises:
            ReplicaError: The log cannot be compacted now.
        """
        ...

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` after commands are applied or restored; return an unsubscriber."""
        ...


def unwrap_result(op: Op, outcome: CommandResult) -> dict[str, Any]:
    """Return the result data of a successfully applied command.

    Raises:
        LeaseLost, CommandRejected: The command had no effect.
    """
    if outcome.code == codes.LEASE_NOT_FOUND:
        raise LeaseLost("this node's lease has expired")
    if not outcome.is_ok:
        limit = f" ({outcome.details['limit']})" if "limit" in outcome.details else ""
        raise CommandRejected(
            f"the cluster rejected the {op.name} command: {outcome.message}{limit}",
            reason=outcome.code,
        )
    return outcome.details
