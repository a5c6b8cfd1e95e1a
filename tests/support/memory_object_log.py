"""An in-memory command log for the object table, whose nodes can lag or lose their quorum.

Each node has a real `ObjectTable` and a real `ObjectLog`. Use it on the virtual event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.coordination.object_log import ObjectLog
from neuro.cluster.coordination.rewind_alert import RewindAlert
from neuro.cluster.metadata import Op
from neuro.cluster.metadata.object_table import ObjectTable
from neuro.kvstore.replica.interfaces import OutcomeUnknown

COMMIT_S = 0.001


class SharedLog:
    """The committed commands and the membership of a cluster."""

    def __init__(self, members: Iterable[int]) -> None:
        self.members = set(members)
        """The nodes that run a cache, including those that are down."""
        self.live: dict[int, NodeLog] = {}
        """The nodes that hold a lease."""
        self.left: set[int] = set()
        """The former members that have left at their shutdown."""
        self.load_count = 1
        """When this changes, each node loads a new table."""
        self.commands: list[bytes] = []
        self.table = ObjectTable()
        """The result of all commands."""

    def commit(self, *messages: bytes) -> None:
        """Append one command, and apply it on all nodes that do not lag."""
        self.commands.append(b"".join(messages))
        self.table.apply(self.commands[-1])
        for log in self.live.values():
            if not log.is_lagging:
                log.apply_commands()

    def rewind(self, command_count: int) -> None:
        """Keep only the first commands, as a restore from a backup does. 0 wipes the log."""
        self.load_count += 1
        del self.commands[command_count:]
        self.table = ObjectTable()
        for command in self.commands:
            self.table.apply(command)
        self.commit()


class NodeLog:
    """The parts of one node's `ReplicatedLog` and control plane that uploads use."""

    def __init__(self, shared: SharedLog, node: int) -> None:
        self.node = node
        self.content_address = f"node-{node}"
        self.rewind_alert = RewindAlert()
        self.machine = SimpleNamespace(objects=ObjectTable())
        self.objects = ObjectLog(cast("Any", self), cast("Any", self), ControlPlaneSettings())
        self.is_lagging = False
        """If set, the node applies commands only when it commits one itself."""
        self.has_quorum = True
        self.delayed: list[bytes] | None = None
        """If set, it receives the proposals, which fail with an unknown outcome."""
        self.before_commit: Callable[[], Awaitable[object]] | None = None
        """Runs once, when the next proposal has been sent."""
        self._shared = shared
        self._load_count = 0
        self._applied_count = 0
        self._listeners: list[Callable[[], None]] = []
        self._is_current = asyncio.Event()
        shared.live[node] = self

    @property
    def cache_nodes(self) -> set[int]:
        return set(self._shared.members)

    @property
    def has_peers(self) -> bool:
        return bool(self._shared.members - {self.node})

    @property
    def left_nodes(self) -> set[int]:
        return self._shared.left - self._shared.members

    def nodes(self) -> list[SimpleNamespace]:
        return [
            SimpleNamespace(id=log.node, content_address=log.content_address)
            for log in self._shared.live.values()
        ]

    def disconnect(self) -> None:
        self.is_lagging = True
        self.has_quorum = False

    def reconnect(self) -> None:
        self.is_lagging = False
        self.has_quorum = True
        self.apply_commands()
        self._is_current.set()

    def reject_proposal(self, after: int = 0) -> None:
        """Make one proposal fail at once, after this number of others."""

        async def count_down() -> None:
            if after == 0:
                raise CommandRejected
            self.reject_proposal(after - 1)

        self.before_commit = count_down

    def apply_commands(self) -> None:
        if self._load_count != self._shared.load_count:
            self._load_count = self._shared.load_count
            self.machine = SimpleNamespace(objects=ObjectTable())
            self._applied_count = 0
        for command in self._shared.commands[self._applied_count :]:
            self.machine.objects.apply(command)
        self._applied_count = len(self._shared.commands)
        for listener in self._listeners:
            listener()

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        self._listeners.append(listener)
        return partial(self._listeners.remove, listener)

    async def wait_current(self) -> None:
        await self._is_current.wait()

    async def wait_for_lease(self) -> bool:
        await asyncio.sleep(ControlPlaneSettings().propose_ms / 1_000)
        return self.node in self._shared.members

    async def propose(self, op: Op, epoch: int, body: bytes, *, timeout_ms: int) -> dict[str, Any]:
        assert op is Op.OBJECTS
        await asyncio.sleep(COMMIT_S)
        if (hook := self.before_commit) is not None:
            self.before_commit = None
            await hook()
        if not self.has_quorum:
            await asyncio.sleep(timeout_ms / 1_000)
            raise LogUnavailable("no quorum")
        if self.delayed is not None:
            self.delayed.append(body)
            await asyncio.sleep(timeout_ms / 1_000)
            raise OutcomeUnknown("no response")
        self._shared.commit(body)
        if self.is_lagging:
            self.apply_commands()
        return {}
