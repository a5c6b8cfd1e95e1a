"""Clients' requests under way in one member: their room, their deadlines, their one answer.

Owns the bounds on what waits (count and bytes) and the deadlines. Never decides an outcome; it only
says that time ran out. A request under way is a `Submission`, which is told its end exactly once,
however many of deadline, application, loss of leadership and shutdown happen: so a request costs
one small object, and no task, timer or future of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, Generic, TypeVar

from neuro.cluster.member.waiters import Waiting
from neuro.cluster.replica import Applied, OutcomeUnknown, ReplicaTimeout, Waiter
from neuro.errors import NeuroCacheError
from neuro.raft import Busy, LogIndex, Node, RaftError, Role

BATCH_BYTES_MAX: Final = 1 << 20
"""Commands handed to the core in one batch, and forwarded in one message."""
ResultT = TypeVar("ResultT")
OVERHEAD_BYTES: Final = 256
"""Counted for each command beside its payload, for the objects around it."""


class Submission(Generic[ResultT]):
    """One request under way; `payload` is None for a read, and once a command has its answer."""

    __slots__ = ("_desk", "_is_done", "_waiter", "payload", "timeout_ms")

    def __init__(
        self,
        desk: SubmissionDesk,
        waiter: Waiter[ResultT],
        payload: bytes | None,
        timeout_ms: int,
    ) -> None:
        self._desk = desk
        self._waiter = waiter
        self._is_done = False
        self.payload = payload
        self.timeout_ms = timeout_ms

    def done(self) -> bool:
        """True when it has its answer."""
        return self._is_done

    def is_abandoned(self) -> bool:
        """True when nobody waits any more; then it is over, too."""
        if not self._is_done and self._waiter.done():
            self._end()
        return self._is_done

    def set_result(self, result: ResultT) -> None:
        """Answers, unless that was done."""
        if not self._is_done:
            self._end()
            if not self._waiter.done():
                self._waiter.set_result(result)

    def set_exception(self, error: NeuroCacheError) -> None:
        """Refuses, unless it was answered."""
        if not self._is_done:
            self._end()
            if not self._waiter.done():
                self._waiter.set_exception(error)

    def expire(self) -> None:
        """Time ran out: a read has changed nothing, a command may yet take effect."""
        if self.payload is None:
            text = f"the leader did not confirm the read within {self.timeout_ms} ms"
            self.set_exception(ReplicaTimeout(text, timeout_ms=self.timeout_ms))
        else:
            self.set_exception(
                OutcomeUnknown(f"the write was not applied within {self.timeout_ms} ms")
            )

    def _end(self) -> None:
        self._is_done = True
        self._desk.leave(self)
        # Its place in the log may be waited for long after that.
        self.payload = None


class SubmissionDesk:
    """All requests under way; belongs to the event loop."""

    def __init__(self, count_max: int, bytes_max: int) -> None:
        """Begins empty.

        Args:
            count_max: Commands under way, and as many reads beside them.
            bytes_max: Bytes of their payloads, `OVERHEAD_BYTES` for each included. A command
                larger than that is taken when it is alone.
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
        """Both since the start."""

    def enter_command(
        self, waiter: Waiter[ResultT], payload: bytes, timeout_ms: int
    ) -> Submission[ResultT]:
        """Takes in a command.

        Raises:
            Busy: there is no room; `bound` says for what.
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
        """Takes in a read.

        Raises:
            Busy: there is no room.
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
        """It has its answer; each leaves once."""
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
            # Clients choose timeouts: an empty bucket must not stay for each ever chosen.
            del self._deadlines[item.timeout_ms]

    def close(self) -> None:
        """No deadline is kept any more."""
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
CommandT = TypeVar("CommandT", bound=Submission[Any])


def split_batches(
    commands: list[CommandT], bytes_max: int
) -> Iterator[tuple[list[bytes], list[CommandT]]]:
    """Payloads and commands in runs of about `bytes_max`, without those nobody waits for."""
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


def refuse_all(submissions: Iterable[Waiter[Any]], error: NeuroCacheError) -> None:
    """Ends them all with the same failure."""
    for submission in submissions:
        submission.set_exception(error)


# -- What clients asked of a member, on its way to the core: reads and commands, in batches.


class Intake(Generic[ResultT]):
    """Requests between two runs of the pump."""

    def __init__(self, node: Node, waiting: Waiting[ResultT]) -> None:
        self._node = node
        self._waiting = waiting
        self.commands: list[Command[ResultT]] = []
        self.readers: list[Submission[LogIndex]] = []

    @property
    def is_empty(self) -> bool:
        """True when nobody waits here."""
        return not (self.commands or self.readers)

    def refuse(self, error: NeuroCacheError) -> None:
        """Ends them all with the same failure."""
        for requests in (self.commands, self.readers):
            refuse_all(requests, error)
            requests.clear()

    def hand_over(self, now_ms: int, *, is_disk_busy: bool) -> None:
        """Gives the core what it can use now."""
        if self.readers:
            readers, self.readers = self.readers, []
            try:
                self._waiting.ask_read(self._node.read_index(now_ms), readers)
            except RaftError as error:
                refuse_all(readers, error)
        if self.commands and not self._must_gather(is_disk_busy=is_disk_busy):
            commands, self.commands = self.commands, []
            for payloads, batch in split_batches(commands, BATCH_BYTES_MAX):
                self._propose(payloads, batch, now_ms)

    def _must_gather(self, *, is_disk_busy: bool) -> bool:
        """Whether commands wait for more, to share one append a peer, one write and one sync.

        While its disk is busy a leader could not apply them anyway. After that they wait until they
        are as many as those under way, or those are committed: a batch costs three members the same
        whatever it holds, and whoever was just answered is about to ask again. A lone client waits
        for nobody. What they hold is bounded by the desk.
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
            refuse_all(batch, error)
            return
        self._waiting.ask(request, is_local, batch)
