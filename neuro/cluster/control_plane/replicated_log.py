"""One order of commands for a whole group: all that a control plane has to give.

Owns the protocol `GroupLog`, behind which our own Raft or etcd stands, and its failures. Never
knows what a command means: every node applies the same ones in the same order to a
`MetadataMachine` of its own, so all nodes know the same.

    ReplicaError
    ├── LeaseLost               lease_lost
    ├── LogUnavailable          log_unavailable
    └── CommandRefused          command_refused         reason
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from neuro.cluster.kv import command_result as codes
from neuro.cluster.kv.error_messages import describe_rejection
from neuro.cluster.replica import ReplicaError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.cluster.kv import Outcome
    from neuro.cluster.metadata import MetadataMachine, Op

NO_IDENTITY = bytes(16)
"""Of a log that has not been reached since the start."""


class LeaseLost(ReplicaError):
    """The group does not know this node in that epoch any more; it begins anew."""

    code = "lease_lost"


class LogUnavailable(ReplicaError):
    """The command is certainly not in the log: nobody has a quorum, or nobody can be reached."""

    code = "log_unavailable"


class CommandRefused(ReplicaError):
    """The command is in the log and had no effect; `reason` is the machine's code."""

    code = "command_refused"
    reason: str = ""


class GroupLog(Protocol):
    """The log as one node sees it. All calls belong to one event loop."""

    @property
    def node(self) -> int:
        """This node."""
        ...

    @property
    def identity(self) -> bytes:
        """16 bytes that name the log; `NO_IDENTITY` while it is not known."""
        ...

    @property
    def machine(self) -> MetadataMachine:
        """The state as of the last command applied here; another object after a restore."""
        ...

    @property
    def removed(self) -> Collection[int]:
        """Nodes that have left the group for good, whatever the state still knows of them."""
        ...

    async def wait_removal(self) -> None:
        """Returns once this node is known to have left the group for good."""
        ...

    async def wait_company(self) -> None:
        """Returns when there may be other nodes to tell something."""
        ...

    async def wait_current(self) -> None:
        """Returns when the state has been, since the start, as new as any acknowledged command."""
        ...

    async def say(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        """Puts a command of this node into the log; its facts, when it is applied here.

        A JOIN's fact is `epoch`, by which later words are recognised as this node's.

        Raises:
            LeaseLost: `epoch` has ended; nothing was said.
            LogUnavailable: nothing was said.
            OutcomeUnknown: it may have been said, or may yet be.
            CommandRefused: the machine took it and said no.
        """
        ...

    async def forget_past(self) -> None:
        """Keeps what the state is now, and not how it came about, as far as that is this node's.

        Raises:
            ReplicaError: it cannot now.
        """
        ...

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls when commands were applied, or the state was replaced; the result ends it."""
        ...


def take_facts(op: Op, outcome: Outcome) -> dict[str, Any]:
    """The facts of a command that had its effect.

    Raises:
        LeaseLost, CommandRefused: it had none.
    """
    if outcome.code == codes.LEASE_NOT_FOUND:
        raise LeaseLost("this node's lease has expired")
    if not outcome.is_ok:
        limit = f" ({outcome.facts['limit']})" if "limit" in outcome.facts else ""
        raise CommandRefused(
            f"the cluster rejected the {op.name} command: {describe_rejection(outcome)}{limit}",
            reason=outcome.code,
        )
    return outcome.facts
