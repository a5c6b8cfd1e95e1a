"""Batching, retries and failure reports of the commands that carry purges and object writes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import msgpack
import pytest

from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.coordination.command_batcher import BATCH_BYTES_MAX, CommandBatcher
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.metadata import Op
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.raft import Busy
from tests.cluster.replica_group import ListLog, ReplicaGroup, now_s, run_ready_tasks

pytestmark = pytest.mark.virtual_time

SETTINGS = ControlPlaneSettings()
A, B, C = (msgpack.packb([name]) for name in "abc")
Submission = asyncio.Task[tuple[dict[str, Any], int]]


@pytest.fixture
def log() -> ListLog:
    return ReplicaGroup().add_log(1)


@pytest.fixture
async def batcher(log: ListLog) -> AsyncIterator[CommandBatcher]:
    async with CommandBatcher(log, Op.PURGE, SETTINGS) as made:
        yield made


async def submit(batcher: CommandBatcher, *messages: bytes) -> list[Submission]:
    submissions = [asyncio.create_task(batcher.submit(message)) for message in messages]
    await run_ready_tasks()
    return submissions


async def collect(submissions: list[Submission]) -> list[object]:
    """Return the sequence number of each message, or the type of its error."""
    async with asyncio.timeout(3 * SETTINGS.purge_timeout_s):
        outcomes = await asyncio.gather(*submissions, return_exceptions=True)
    return [
        type(outcome) if isinstance(outcome, BaseException) else outcome[0]["sequence"] - outcome[1]
        for outcome in outcomes
    ]


def list_bodies(log: ListLog) -> list[bytes]:
    return [proposal.body for proposal in log.proposals]


async def test_single_messages_are_committed_without_delay(batcher: CommandBatcher) -> None:
    started_s = now_s()
    async with asyncio.timeout(1):
        assert await batcher.submit(A) == ({"sequence": 1}, 0)
        assert await batcher.submit(B) == ({"sequence": 2}, 0)
    assert now_s() == started_s


async def test_messages_that_arrive_during_a_command_share_the_next_one(
    log: ListLog, batcher: CommandBatcher
) -> None:
    log.latency_s = 1
    submissions = await submit(batcher, A) + await submit(batcher, B) + await submit(batcher, C)
    assert list_bodies(log) == [A]
    assert await collect(submissions) == [1, 2, 3]
    assert list_bodies(log) == [A, B + C]


async def test_batch_ends_at_the_size_limit_and_a_larger_message_is_sent_alone(
    log: ListLog, batcher: CommandBatcher
) -> None:
    filler = bytes(BATCH_BYTES_MAX - len(A))
    large = bytes(BATCH_BYTES_MAX + 1)
    await collect(await submit(batcher, A, filler, B, large, C))
    assert list_bodies(log) == [A + filler, B, large, C]


@pytest.mark.parametrize("kind", [LogUnavailable, OutcomeUnknown, Busy])
async def test_transient_failure_is_retried_in_the_original_order(
    log: ListLog, batcher: CommandBatcher, kind: type[NeuroCacheError]
) -> None:
    log.errors.append(kind())
    submissions = await submit(batcher, A, B) + await submit(batcher, C)
    assert await collect(submissions) == [1, 2, 3]
    assert list_bodies(log) == [A + B, A + B + C]


@pytest.mark.parametrize("kind", [LogUnavailable, OutcomeUnknown, Busy])
async def test_lasting_failure_is_reported_at_the_deadline(
    log: ListLog, batcher: CommandBatcher, kind: type[NeuroCacheError]
) -> None:
    log.error = kind()
    started_s = now_s()
    assert await collect(await submit(batcher, A)) == [kind]
    assert 0 <= now_s() - started_s - SETTINGS.purge_timeout_s < SETTINGS.retry_s


async def test_attempt_that_ends_at_the_deadline_is_the_last(
    log: ListLog, batcher: CommandBatcher
) -> None:
    log.latency_s = SETTINGS.purge_timeout_s
    log.errors.append(LogUnavailable())
    assert await collect(await submit(batcher, A)) == [LogUnavailable]


async def test_later_message_outlasts_the_deadline_of_an_earlier_one(
    log: ListLog, batcher: CommandBatcher
) -> None:
    log.error = LogUnavailable()
    first = await submit(batcher, A)
    await asyncio.sleep(SETTINGS.purge_timeout_s / 2)
    second = await submit(batcher, B)
    assert await collect(first) == [LogUnavailable]
    log.error = None
    assert await collect(second) == [1]
    assert list_bodies(log)[-1] == B


@pytest.mark.parametrize("kind", [LogUnavailable, CommandRejected])
async def test_message_stays_uncertain_although_later_attempts_fail_for_certain(
    log: ListLog, batcher: CommandBatcher, kind: type[NeuroCacheError]
) -> None:
    log.errors.append(OutcomeUnknown())
    log.error = kind()
    submissions = await submit(batcher, A) + await submit(batcher, B)
    assert await collect(submissions) == [OutcomeUnknown, kind]


async def test_message_that_was_never_sent_is_not_uncertain(
    log: ListLog, batcher: CommandBatcher
) -> None:
    log.latency_s = SETTINGS.purge_timeout_s + 1
    log.error = OutcomeUnknown()
    submissions = await submit(batcher, A) + await submit(batcher, B)
    assert await collect(submissions) == [OutcomeUnknown, LogUnavailable]
    assert list_bodies(log) == [A]


async def test_rejection_fails_its_batch_and_is_not_retried(
    log: ListLog, batcher: CommandBatcher
) -> None:
    log.latency_s = 1
    log.errors.append(CommandRejected())
    submissions = await submit(batcher, A, B) + await submit(batcher, C)
    assert await collect(submissions) == [CommandRejected, CommandRejected, 1]


@pytest.mark.parametrize("is_rejected", [False, True])
async def test_canceled_caller_does_not_affect_the_others(
    log: ListLog, batcher: CommandBatcher, is_rejected: bool
) -> None:
    log.latency_s = 1
    log.error = CommandRejected() if is_rejected else None
    first, canceled, last = await submit(batcher, A, B, C)
    canceled.cancel()
    assert await collect([first, last]) == ([CommandRejected] * 2 if is_rejected else [1, 3])


async def test_stop_reports_sent_messages_as_uncertain_and_queued_ones_as_failed(
    log: ListLog,
) -> None:
    log.latency_s = 1
    async with CommandBatcher(log, Op.PURGE, SETTINGS) as batcher:
        submissions = await submit(batcher, A) + await submit(batcher, B, C)
    assert await collect(submissions) == [OutcomeUnknown, LogUnavailable, LogUnavailable]
