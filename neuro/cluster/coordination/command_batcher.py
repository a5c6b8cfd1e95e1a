"""Sends the concurrent messages of one kind to the replicated log as a single command.

One command is in flight at a time, and the messages that arrive meanwhile form the next one. A
single message is therefore not delayed, and a burst needs few Raft entries or etcd transactions.
Commands are repeated across a leader change, so applying a message twice must be harmless.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.raft import Busy
from neuro.util.backoff import Backoff
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.node_registration import ControlPlaneSettings
    from neuro.cluster.metadata import Op

BATCH_BYTES_MAX: Final = 64 << 10
"""About 500 messages, which a node applies in milliseconds. A larger message is sent alone."""
FIRST_RETRY_S: Final = 0.05


@dataclass(slots=True)
class _Waiter:
    message: bytes
    deadline_s: float
    result: asyncio.Future[tuple[dict[str, Any], int]]
    is_uncertain: bool = False


class CommandBatcher(Service):
    """Queue of the messages for one operation. Callers limit how many they submit at once."""

    def __init__(self, log: ReplicatedLog, op: Op, settings: ControlPlaneSettings) -> None:
        self._log = log
        self._op = op
        self._settings = settings
        self._queue: deque[_Waiter] = deque()
        self._sender: asyncio.Task[None] | None = None

    async def submit(self, message: bytes) -> tuple[dict[str, Any], int]:
        """Commit a message, and wait until it has been applied locally.

        Returns:
            The result of its command, and the number of messages that follow it in that command.

        Raises:
            OutcomeUnknown: The message may have been committed, or may still be.
            NeuroCacheError: The message was not committed.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._settings.purge_timeout_s
        waiter = _Waiter(message, deadline_s, loop.create_future())
        self._queue.append(waiter)
        if self._sender is None or self._sender.done():
            self._sender = loop.create_task(self._send_all(), name=f"send {self._op.name}")
        return await waiter.result

    async def _lifespan(self) -> AsyncIterator[None]:
        """On exit, fail the messages that are waiting."""
        yield
        await cancel_tasks(self._sender)
        while self._queue:
            _fail(self._queue.popleft(), LogUnavailable("the node is stopping"))

    async def _send_all(self) -> None:
        # Callers are waiting, so the pauses are short.
        backoff = Backoff(FIRST_RETRY_S, self._settings.retry_s)
        while self._queue:
            batch = self._take_batch()
            body = b"".join(waiter.message for waiter in batch)
            try:
                result = await self._log.propose(
                    self._op, 0, body, timeout_ms=self._settings.purge_attempt_ms
                )
            except (LogUnavailable, OutcomeUnknown, Busy) as error:
                self._retry_later(batch, error)
                await backoff.wait()
            except NeuroCacheError as error:
                for waiter in batch:
                    _fail(waiter, error)
            except BaseException:
                for waiter in batch:
                    _fail(waiter, OutcomeUnknown("the command was interrupted"))
                raise
            else:
                backoff.reset()
                for later_count, waiter in enumerate(reversed(batch)):
                    if not waiter.result.done():
                        waiter.result.set_result((result, later_count))

    def _take_batch(self) -> list[_Waiter]:
        batch: list[_Waiter] = []
        size_bytes = 0
        while self._queue:
            size_bytes += len(self._queue[0].message)
            if batch and size_bytes > BATCH_BYTES_MAX:
                break
            batch.append(self._queue.popleft())
        return batch

    def _retry_later(self, batch: list[_Waiter], error: NeuroCacheError) -> None:
        for waiter in reversed(batch):
            if isinstance(error, OutcomeUnknown):
                waiter.is_uncertain = True
            self._queue.appendleft(waiter)
        now_s = asyncio.get_running_loop().time()
        while self._queue and self._queue[0].deadline_s <= now_s:
            waiter = self._queue.popleft()
            if isinstance(error, OutcomeUnknown):
                # The outcome is unknown only for the messages that were sent, which are marked.
                _fail(waiter, LogUnavailable(error.message))
            else:
                _fail(waiter, error)


def _fail(waiter: _Waiter, error: NeuroCacheError) -> None:
    """Raise `error` in the caller, or `OutcomeUnknown` if an attempt may have been committed."""
    if waiter.result.done():
        return
    if waiter.is_uncertain:
        error = OutcomeUnknown(error.message)
    waiter.result.set_exception(error)
