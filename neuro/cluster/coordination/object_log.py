"""A node's access to the replicated table of uploaded objects."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from neuro.cluster.coordination.command_batcher import CommandBatcher
from neuro.cluster.metadata import Op
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Iterable

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.node_registration import ControlPlaneSettings, NodeRegistration
    from neuro.cluster.metadata.object_table import Decision, ObjectTable


class ObjectLog(Service):
    """Reads the local replica of the object table, and commits messages to it."""

    def __init__(
        self, log: ReplicatedLog, member: NodeRegistration, settings: ControlPlaneSettings
    ) -> None:
        self._log = log
        self._member = member
        self._batcher = CommandBatcher(log, Op.OBJECTS, settings)
        self.node = log.node

    @property
    def table(self) -> ObjectTable:
        """The local replica. A snapshot replaces the object."""
        return self._log.machine.objects

    @property
    def cache_nodes(self) -> Collection[int]:
        """IDs of the nodes that can hold a copy, including this one and those that are down."""
        return {self.node, *self._log.cache_nodes}

    @property
    def left_nodes(self) -> Collection[int]:
        """IDs of the nodes that have left at their shutdown, and may return with their copies."""
        return self._log.left_nodes

    async def wait_current(self) -> None:
        """Wait until the local replica has caught up once, and the other nodes know this one.

        A write neither waits for a node that has never registered, nor reports it as pending. Such
        a node could therefore serve a version that an acknowledged write has replaced.
        """
        await self._log.wait_current()
        is_known = not self._log.has_peers or self.node in self._log.cache_nodes
        while not is_known:
            is_known = await self._member.wait_for_lease()

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever the table may have changed, until the result is called."""
        return self._log.watch(listener)

    async def commit(self, message: bytes) -> None:
        """Commit a message, and wait until the local replica has applied it.

        Raises:
            OutcomeUnknown: The message may have been committed, or may still be.
            NeuroCacheError: The message was not committed.
        """
        await self._batcher.submit(message)

    async def decide(self, version: bytes, message: bytes) -> Decision:
        """Commit the write or the cancellation of a version, and return its outcome.

        Raises the errors of `commit`.
        """
        await self.commit(message)
        decision = self.table.find_decision(version)
        if decision is None:
            raise OutcomeUnknown("the outcome of the write is no longer recorded")
        return decision

    async def try_commit(self, messages: Iterable[bytes]) -> bool:
        """Commit messages together, and return whether all are confirmed."""
        try:
            await asyncio.gather(*map(self.commit, messages))
        except NeuroCacheError:
            return False
        return True

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._batcher:
            yield
