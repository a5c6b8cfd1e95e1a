"""Tracks clients that wait for a command to be applied or a read index to be reached.

`NotLeader` is reported only if the command can never be applied. Otherwise the error is
`OutcomeUnknown`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from typing import Any, Final

from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import Applied, OutcomeUnknown, Waiter
from neuro.raft import (
    Busy,
    Code,
    LogIndex,
    NodeId,
    NotLeader,
    PayloadTooLarge,
    ProposalState,
    ReadState,
    RequestId,
    Term,
)
from neuro.util.bounded_table import BoundedTable

RECENT_COUNT_MAX: Final = 8_192
"""Recent results kept for forwarded commands that are applied before their index is known."""
FINISHED_COUNT_MIN: Final = 32
"""Minimum number of waiting batches before abandoned ones are swept."""


class _Placed[ResultT]:
    """Waiters for consecutive log entries starting at index `first`."""

    __slots__ = ("first", "is_local", "term", "waiters")

    def __init__(
        self, first: LogIndex, term: Term, is_local: bool, waiters: list[Waiter[Applied[ResultT]]]
    ) -> None:
        self.first = first
        self.term = term
        self.is_local = is_local
        self.waiters = waiters

    @property
    def end(self) -> LogIndex:
        """The log index after the last entry."""
        return self.first + len(self.waiters)


class Waiters[ResultT]:
    """Matches applied entries and read indices to a member's waiting client requests."""

    def __init__(self) -> None:
        self._proposed: dict[RequestId, tuple[bool, Sequence[Waiter[Applied[ResultT]]]]] = {}
        self._placed: list[_Placed[ResultT]] = []
        self._recent: BoundedTable[LogIndex, tuple[Term, ResultT | None]] = BoundedTable(
            RECENT_COUNT_MAX
        )
        self._reads: dict[RequestId, Sequence[Waiter[LogIndex]]] = {}
        self._indexed_reads: list[tuple[LogIndex, int, Sequence[Waiter[LogIndex]]]] = []
        self._indexed_count = 0
        self._sweep_threshold = FINISHED_COUNT_MIN

    # -- commands

    def add_proposal(
        self, request: RequestId, is_local: bool, futures: Sequence[Waiter[Applied[ResultT]]]
    ) -> None:
        """Register the waiters of a batch of commands that was proposed to the Raft core."""
        self._proposed[request] = (is_local, futures)

    def record_appended(self, state: ProposalState, applied_index: LogIndex) -> None:
        """Record at which log indexes a proposed batch of commands was appended.

        Its waiters complete when those entries are applied, or now if they already were. They fail
        if the proposal was rejected.
        """
        proposed = self._proposed.pop(state.request, None)
        if proposed is None:
            return
        is_local, futures = proposed
        if state.code is not Code.OK:
            error = _make_rejection(state)
            for future in futures:
                _fail(future, error)
            return
        placed = _Placed(state.first_index, state.term, is_local, list(futures))
        if placed.end > applied_index + 1:
            self._placed.append(placed)
            self._forget_finished()
        for index in range(placed.first, min(placed.end, applied_index + 1)):
            future = futures[index - placed.first]
            if index in self._recent:
                term, result = self._recent[index]
                _settle(index, term, result, state.term, is_local, future)
            else:
                _fail(
                    future,
                    OutcomeUnknown(
                        "the result of the write is unknown because a snapshot replaced its log "
                        "entry"
                    ),
                )

    def record_applied(
        self, first: LogIndex, term: Term, results: Sequence[ResultT | None]
    ) -> None:
        """Complete the clients that wait for the entries just applied, starting at index `first`.

        `results` has one item per entry, which is None if the entry is not a command.
        """
        if self._proposed:
            for index, result in enumerate(results, first):
                self._recent[index] = (term, result)
        elif self._recent:
            self._recent.clear()
        if self._placed:
            end = first + len(results)
            for placed in self._placed:
                if placed.first < end:
                    _settle_run(placed, first, term, results)
            self._placed = [placed for placed in self._placed if placed.end > end]

    def record_restored(self, index: LogIndex) -> None:
        """Fail the commands that a snapshot at `index` covers, since their results are unknown."""
        for placed in self._placed:
            for future in placed.waiters[: max(0, index + 1 - placed.first)]:
                _fail(
                    future,
                    OutcomeUnknown(
                        "the result of the write is unknown because a snapshot replaced its log "
                        "entry"
                    ),
                )
        self._placed = [placed for placed in self._placed if placed.end > index + 1]

    def lose_leadership(self) -> None:
        """Fail all commands in the log with `OutcomeUnknown` after a loss of leadership."""
        lost, self._placed = self._placed, []
        for placed in lost:
            for future in placed.waiters:
                _fail(future, OutcomeUnknown("leadership changed during the write"))

    # -- reads

    def add_read(self, request: RequestId, futures: Sequence[Waiter[LogIndex]]) -> None:
        """Register the waiters of a read index request to the Raft core."""
        self._reads[request] = futures

    def record_read(self, state: ReadState, leader: NodeId) -> None:
        """Assign a batch of reads its read index, or fail it if the request was rejected."""
        futures = self._reads.pop(state.request, [])
        if state.code is Code.OK:
            self._indexed_count += 1
            heappush(self._indexed_reads, (state.index, self._indexed_count, futures))
            self._forget_finished()
            return
        error: NeuroCacheError = NotLeader("leadership changed during the read", leader=leader)
        if state.code is Code.BUSY:
            error = Busy("the leader has too many pending reads", bound="reads_pending_max")
        for future in futures:
            _fail(future, error)

    def serve_reads(self, applied_index: LogIndex) -> None:
        """Complete the reads whose read index has been applied."""
        while self._indexed_reads and self._indexed_reads[0][0] <= applied_index:
            for future in heappop(self._indexed_reads)[2]:
                if not future.done():
                    future.set_result(applied_index)

    def _forget_finished(self) -> None:
        """Drop timed-out batches, which accumulate while a disk hangs.

        The sweep runs only when their number has doubled, so its amortized cost is constant.
        """
        if len(self._placed) + len(self._indexed_reads) < self._sweep_threshold:
            return
        self._placed = [placed for placed in self._placed if _is_awaited(placed.waiters)]
        self._indexed_reads = [item for item in self._indexed_reads if _is_awaited(item[2])]
        heapify(self._indexed_reads)
        left = len(self._placed) + len(self._indexed_reads)
        self._sweep_threshold = max(FINISHED_COUNT_MIN, 2 * left)

    # -- end

    def fail_all(self, unknown: NeuroCacheError, untouched: NeuroCacheError) -> None:
        """Fail all waiting client requests.

        Args:
            unknown: The error for write commands, which may still be applied.
            untouched: The error for reads, which have had no effect.
        """
        for future in self._all_commands():
            _fail(future, unknown)
        for reads in (*self._reads.values(), *(item[2] for item in self._indexed_reads)):
            for read in reads:
                _fail(read, untouched)
        for holder in (
            self._proposed,
            self._placed,
            self._reads,
            self._indexed_reads,
            self._recent,
        ):
            holder.clear()

    def _all_commands(self) -> Iterator[Waiter[Applied[ResultT]]]:
        for _, futures in self._proposed.values():
            yield from futures
        for placed in self._placed:
            yield from placed.waiters


def _is_awaited(waiters: Sequence[Waiter[Any]]) -> bool:
    """Whether any of the waiters is still pending."""
    return not all(waiter.done() for waiter in waiters)


def _settle_run[ResultT](
    placed: _Placed[ResultT], first: LogIndex, term: Term, results: Sequence[ResultT | None]
) -> None:
    """Complete the waiters in `placed` whose entries are in the batch starting at `first`."""
    low = max(first, placed.first)
    positions = range(low - placed.first, min(first + len(results), placed.end) - placed.first)
    for position in positions:
        index = placed.first + position
        future = placed.waiters[position]
        _settle(index, term, results[index - first], placed.term, placed.is_local, future)


def _settle[ResultT](
    index: LogIndex,
    term: Term,
    result: ResultT | None,
    expected: Term,
    is_local: bool,
    future: Waiter[Applied[ResultT]],
) -> None:
    if future.done():
        return
    if term == expected and result is not None:
        future.set_result(Applied(index, term, result))
    elif term == expected:
        future.set_exception(OutcomeUnknown("the write was applied without a result"))
    elif is_local:
        future.set_exception(NotLeader("the write was discarded by a new leader", leader=0))
    else:
        # The network may have delivered the forwarded command twice.
        future.set_exception(
            OutcomeUnknown(
                "the result of the write is unknown because another entry replaced it in the log"
            )
        )


def _make_rejection(state: ProposalState) -> NeuroCacheError:
    """Return the error for a forwarded batch that the leader rejected.

    The transport may duplicate messages, so another copy may still be accepted. The outcome is
    certain only if every leader would reject it.
    """
    if state.code is Code.TOO_LARGE:
        return PayloadTooLarge("the write exceeds the leader's maximum entry size")
    return OutcomeUnknown(f"the leader did not accept the write ({state.code.name.lower()})")


def _fail(future: Waiter[Any], error: NeuroCacheError) -> None:
    if not future.done():
        future.set_exception(error)


# -- Clients that wait for a condition, such as a completed membership change or a new leader.


@dataclass(slots=True)
class _Condition:
    test: Callable[[], bool]
    future: asyncio.Future[None]
    needs_leadership: bool


class Conditions:
    """Futures that complete when a predicate on the member's state becomes true."""

    def __init__(self) -> None:
        self._waiting: list[_Condition] = []

    def add(self, test: Callable[[], bool], *, needs_leadership: bool) -> asyncio.Future[None]:
        """Return a future that completes once `test` returns True.

        Args:
            needs_leadership: Whether to fail the future if this member loses leadership.
        """
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Condition(test, future, needs_leadership))
        return future

    def check(self) -> None:
        """Evaluate all predicates and complete the futures of those that hold."""
        if not self._waiting:
            return
        waiting = []
        for condition in self._waiting:
            if condition.future.done():
                continue
            if condition.test():
                condition.future.set_result(None)
            else:
                waiting.append(condition)
        self._waiting = waiting

    def lose_leadership(self, error: NeuroCacheError) -> None:
        """Fail the futures that require this member to be the leader."""
        for condition in self._waiting:
            if condition.needs_leadership and not condition.future.done():
                condition.future.set_exception(error)

    def fail_all(self, error: NeuroCacheError) -> None:
        """Fail all pending futures, because the member has stopped."""
        for condition in self._waiting:
            if not condition.future.done():
                condition.future.set_exception(error)
        self._waiting.clear()
