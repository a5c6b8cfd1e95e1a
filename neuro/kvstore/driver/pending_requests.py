"""Admission limits, deadlines and batching for a member's in-flight client requests.

Each request is a `Submission` that completes exactly once, whether by application, timeout, loss of
leadership or shutdown. It costs one small object and needs no task, timer or future.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, TypeVar

from neuro.errors import NeuroCacheError
from neuro.kvstore.driver.apply_waiters import Waiters
from neuro.kvstore.replica.interfaces import Applied, OutcomeUnknown, ReplicaTimeout, Waiter
from neuro.raft import Busy, LogIndex, Node, RaftError, Role

BATCH_BYTES_MAX: Final = 1 << 20
"""Approximate size limit of a batch that is proposed, or forwarded to the leader, at once."""
ResultT = TypeVar("ResultT")
OVERHEAD_BYTES: Final = 256
"""Memory charged to each command in addition to its payload."""


class Submission[ResultT]:
    """One in-flight request. `payload` is None for a read and for a completed command."""

    __slots__ = ("_is_done", "_pending", "_waiter", "payload", "timeout_ms")

    def __init__(
        self,
        pending: PendingRequests,
        waiter: Waiter[ResultT],
        payload: bytes | None,
        timeout_ms: int,
    ) -> None:
        self._pending = pending
        self._waiter = waiter
        self._is_done = False
        self.payload = payload
        self.timeout_ms = timeout_ms

    def done(self) -> bool:
        """Whether the request has completed."""
        return self._is_done

    def is_abandoned(self) -> bool:
        """Whether the request needs no more work: it has completed or its client stopped waiting.

        In the second case, this call also releases the request.
        """
        if not self._is_done and self._waiter.done():
            self._end()
        return self._is_done

    def set_result(self, result: ResultT) -> None:
        """Complete the request with a result, unless it has already completed."""
        if not self._is_done:
            self._end()
            if not self._waiter.done():
                self._waiter.set_result(result)

    def set_exception(self, error: NeuroCacheError) -> None:
        """Fail the request with an error, unless it has already completed."""
        if not self._is_done:
            self._end()
            if not self._waiter.done():
                self._waiter.set_exception(error)

    def expire(self) -> None:
        """Fail the request on timeout: `ReplicaTimeout` for reads, `OutcomeUnknown` for writes."""
        if self.payload is None:
            text = f"the leader did not confirm the read within {self.timeout_ms} ms"
            self.set_exception(ReplicaTimeout(text, timeout_ms=self.timeout_ms))
        else:
            self.set_exception(
                OutcomeUnknown(f"the write was not applied within {self.timeout_ms} ms")
            )

    def _end(self) -> None:
        self._is_done = True
        self._pending.leave(self)
        # Free the payload, since a waiter may reference this object for much longer.
        self.payload = None


class PendingRequests:
    """Enforces count limits, size limits and deadlines on a member's in-flight requests."""

    def __init__(self, count_max: int, bytes_max: int) -> None:
        """Create an empty table.

        Args:
            count_max: Maximum in-flight commands, and separately maximum in-flight reads.
            bytes_max: Maximum total payload size, including `OVERHEAD_BYTES` per command. A larger
                command is admitted if no other is in flight.
        """
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = 0.0
        # By timeout, in order of arrival, so that the first of each has the earliest deadline.
        self._deadlines: dict[int, dict[Submission[Any], float]] = {}
        self.command_count = 0
        self.command_bytes = 0
        self.read_count = 0
        self.commands_taken = 0
        self.reads_taken = 0
        """Totals of admitted commands and reads since startup."""

    def enter_command(
        self, waiter: Waiter[ResultT], payload: bytes, timeout_ms: int
    ) -> Submission[ResultT]:
        """Admit a command and start its deadline.

        Raises:
            Busy: A limit is reached; `bound` names it.
        """
        self._admit(payload)
        submission = Submission(self, waiter, payload, timeout_ms)
        self._watch(submission, timeout_ms)
        return submission

    def _admit(self, payload: bytes) -> None:
        if self.command_count >= self._count_max:
            text = f"too many pending writes (limit {self._count_max}); try again shortly"
            raise Busy(text, bound="proposals_pending_max", limit=self._count_max)
        size_bytes = len(payload) + OVERHEAD_BYTES
        if self.command_bytes and self.command_bytes + size_bytes > self._bytes_max:
            text = f"too much pending write data (limit {self._bytes_max} bytes); try again shortly"
            raise Busy(text, bound="proposals_pending_bytes_max", limit=self._bytes_max)
        self.command_count += 1
        self.commands_taken += 1
        self.command_bytes += size_bytes

    def enter_read(self, waiter: Waiter[ResultT], timeout_ms: int) -> Submission[ResultT]:
        """Admit a linearizable read and start its deadline.

        Raises:
            Busy: Too many reads are in flight.
        """
        if self.read_count >= self._count_max:
            text = f"too many pending reads (limit {self._count_max}); try again shortly"
            raise Busy(text, bound="reads_pending_max", limit=self._count_max)
        self.read_count += 1
        self.reads_taken += 1
        submission = Submission(self, waiter, None, timeout_ms)
        self._watch(submission, timeout_ms)
        return submission

    def leave(self, submission: Submission[Any]) -> None:
        """Release the capacity and deadline of a completed request. Call once per request."""
        if submission.payload is None:
            self.read_count -= 1
        else:
            self.command_count -= 1
            self.command_bytes -= len(submission.payload) + OVERHEAD_BYTES
        self._forget(submission)

    def _forget(self, item: Submission[Any]) -> None:
        bucket = self._deadlines[item.timeout_ms]
        del bucket[item]
        if not bucket:
            # Clients choose their timeouts, so empty buckets would accumulate.
            del self._deadlines[item.timeout_ms]

    def close(self) -> None:
        """Cancel the deadline timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _watch(self, item: Submission[Any], timeout_ms: int) -> None:
        due_s = self._loop.time() + timeout_ms / 1_000
        bucket = self._deadlines.get(timeout_ms)
        if bucket is None:
            bucket = self._deadlines[timeout_ms] = {}
        bucket[item] = due_s
        if self._timer is None or due_s < self._timer_due_s:
            self._set_timer(due_s)

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due_s = due_s
        self._timer = self._loop.call_at(due_s, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now_s = self._loop.time()
        for timeout_ms in list(self._deadlines):
            while bucket := self._deadlines.get(timeout_ms):
                item, due_s = next(iter(bucket.items()))
                if due_s > now_s:
                    break
                item.expire()
        firsts = [next(iter(bucket.values())) for bucket in self._deadlines.values()]
        if firsts:
            self._set_timer(min(firsts))


Command = Submission[Applied[ResultT]]


def split_batches[CommandT: Submission[Any]](
    commands: list[CommandT], bytes_max: int
) -> Iterator[tuple[list[bytes], list[CommandT]]]:
    """Yield (payloads, commands) batches of about `bytes_max`, skipping abandoned commands."""
    batch: list[CommandT] = []
    payloads: list[bytes] = []
    size_bytes = 0
    for command in commands:
        if command.is_abandoned() or (payload := command.payload) is None:
            continue
        batch.append(command)
        payloads.append(payload)
        size_bytes += len(payload)
        if size_bytes >= bytes_max:
            yield payloads, batch
            batch, payloads, size_bytes = [], [], 0
    if batch:
        yield payloads, batch


def fail_all(submissions: Iterable[Waiter[Any]], error: NeuroCacheError) -> None:
    """Fail every waiter with the same error."""
    for submission in submissions:
        submission.set_exception(error)


# -- Batching of reads and commands on their way to the Raft core.


class Intake[ResultT]:
    """Buffer of client requests that have not been passed to the Raft core yet."""

    def __init__(self, node: Node, waiters: Waiters[ResultT]) -> None:
        self._node = node
        self._waiters = waiters
        self.commands: list[Command[ResultT]] = []
        self.readers: list[Submission[LogIndex]] = []

    @property
    def is_empty(self) -> bool:
        """Whether no request is buffered."""
        return not (self.commands or self.readers)

    def fail(self, error: NeuroCacheError) -> None:
        """Fail all buffered requests with the same error."""
        for requests in (self.commands, self.readers):
            fail_all(requests, error)
            requests.clear()

    def flush(self, now_ms: int, *, is_disk_busy: bool) -> None:
        """Pass the buffered client reads and write commands to the Raft core.

        Commands may stay buffered to form a larger batch, for example while the leader's disk is
        busy.
        """
        if self.readers:
            readers, self.readers = self.readers, []
            try:
                self._waiters.add_read(self._node.read_index(now_ms), readers)
            except RaftError as error:
                fail_all(readers, error)
        if self.commands and not self._must_gather(is_disk_busy=is_disk_busy):
            commands, self.commands = self.commands, []
            for payloads, batch in split_batches(commands, BATCH_BYTES_MAX):
                self._propose(payloads, batch, now_ms)

    def _must_gather(self, *, is_disk_busy: bool) -> bool:
        """Whether to delay commands so that they share one append, one write and one sync.

        A leader could not apply them while its disk is busy. After that, they wait until they are
        as many as the uncommitted entries, because a batch has a fixed cost and clients that just
        got a response will send again. A single client never waits. `PendingRequests` bounds the
        memory.
        """
        node = self._node
        if node.role is not Role.LEADER:
            return False
        return is_disk_busy or len(self.commands) < node.last_index - node.commit_index

    def _propose(
        self, payloads: Sequence[bytes], batch: Sequence[Command[ResultT]], now_ms: int
    ) -> None:
        is_local = self._node.role is Role.LEADER
        try:
            request = self._node.propose(payloads, now_ms)
        except RaftError as error:
            fail_all(batch, error)
            return
        self._waiters.add_proposal(request, is_local, batch)
