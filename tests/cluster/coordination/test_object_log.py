"""Commits of a node to the object table."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from neuro.cluster.metadata import limits
from neuro.cluster.metadata.object_table import WriteOutcome, pack_cancel, pack_imported
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from tests.support.memory_object_log import NodeLog, SharedLog

pytestmark = pytest.mark.virtual_time


@pytest_asyncio.fixture
async def log() -> AsyncIterator[NodeLog]:
    """The log of node 1, which the membership does not list yet."""
    node = NodeLog(SharedLog([2]), 1)
    async with node.objects:
        yield node


async def test_own_node_can_always_hold_a_copy(log: NodeLog) -> None:
    assert log.objects.cache_nodes == {1, 2}


async def test_decision_is_that_of_the_given_version(log: NodeLog) -> None:
    decision = await log.objects.decide(b"a", pack_cancel(b"a") + pack_cancel(b"b"))
    assert decision == (1, b"a", b"", WriteOutcome.CANCELED)


async def test_outcome_that_the_table_has_forgotten_is_unknown(
    log: NodeLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DECISION_COUNT_MAX", 1)
    with pytest.raises(OutcomeUnknown):
        await log.objects.decide(b"a", pack_cancel(b"a") + pack_cancel(b"b"))


@pytest.mark.parametrize("has_quorum", [True, False])
async def test_messages_are_confirmed_only_once_they_are_applied(
    log: NodeLog, has_quorum: bool
) -> None:
    log.has_quorum = has_quorum
    assert await log.objects.try_commit(map(pack_imported, [1, 2])) == has_quorum
    assert log.objects.table.imported == ({1, 2} if has_quorum else set())
