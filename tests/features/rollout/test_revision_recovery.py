"""Which revision is active after the log was restored or replaced."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.coordination.rewind_alert import RewindAlert
from neuro.config.revision import Revision, SavedRevision
from neuro.features.rollout import state_machine
from neuro.features.rollout.revision_recovery import RevisionRecovery
from neuro.features.rollout.revision_store import RevisionStore, pack_revision
from neuro.features.rollout.state_machine import State
from tests.cluster.system.table_fixtures import TableGroup


class Log:
    """A cluster's revisions. The text of each is a comment with its `changed_ms`."""

    def __init__(self) -> None:
        self.group = TableGroup()
        self.store = RevisionStore(self.group.add_table(1))

    async def begin(self, changed_ms: int) -> None:
        entry, packed = await pack_revision(Revision(f"# {changed_ms}"), 1)
        await self.store.begin(*self.store.read(), replace(entry, changed_ms=changed_ms), packed)

    async def activate(self, changed_ms: int) -> None:
        await self.begin(changed_ms)
        version, state = self.store.read()
        await self.store.swap(version, state_machine.end(state, "", is_accepted=True))

    async def start_node(self, number: int, changed_ms: int) -> bool:
        """Run the recovery of a node with this saved revision. Return whether it raises an alert."""
        config = SimpleNamespace(lacks_revision=False, node=SimpleNamespace(id=1))
        reloader: Any = SimpleNamespace(loaded=SimpleNamespace(shared=object(), config=config))
        alert = RewindAlert()
        recovery = RevisionRecovery(self.store, reloader, alert)
        packed = Revision(f"# {changed_ms}").to_bytes()
        recovery.set_saved(SavedRevision(number, changed_ms, packed))
        for _ in range(5):
            if recovery.is_needed(self.store.read()[1]):
                await recovery.step(*self.store.read(), age_s=0)
        assert not recovery.is_needed(self.store.read()[1])
        return bool(alert.list_lost())

    def read_text(self, number: int = 0) -> str:
        state = self.store.read()[1]
        entry = state.find(number or state.stable)
        assert entry is not None
        return Revision.from_bytes(self.store.read_packed(entry) or b"").text


@pytest.mark.parametrize("is_wiped", [False, True])
@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
async def test_newest_saved_revision_wins_in_any_order_of_starts(
    order: tuple[int, ...], is_wiped: bool
) -> None:
    log = Log()
    if not is_wiped:
        await log.activate(10)
    for number in order:
        await log.start_node(number, 10 * number)
    assert (log.store.read()[1].stable, log.read_text()) == (3, "# 30")


@pytest.mark.parametrize("rollout_ms", [20, 30])
async def test_rollout_in_the_restored_log_does_not_replace_the_saved_revision(
    rollout_ms: int,
) -> None:
    log = Log()
    await log.activate(10)
    await log.begin(rollout_ms)
    assert await log.start_node(3, 30)
    assert (log.store.read()[1].next, log.read_text()) == (0, "# 30")


@pytest.mark.parametrize("number", [2, 5])
async def test_lost_revision_enters_the_history_if_a_later_one_is_active(number: int) -> None:
    log = Log()
    await log.activate(10)
    await log.activate(30)
    assert await log.start_node(number, 20)
    assert (log.read_text(), log.read_text(max(number, 3))) == ("# 30", "# 20")


@pytest.mark.parametrize("changed_ms", [0, 10], ids=["had no peers", "was down"])
async def test_node_with_an_older_revision_changes_nothing(changed_ms: int) -> None:
    log = Log()
    await log.activate(10)
    await log.activate(20)
    before = log.store.read()
    assert not await log.start_node(1, changed_ms)
    assert log.store.read() == before


async def test_revision_from_a_backup_wins_over_a_newer_saved_one() -> None:
    log = Log()
    await log.activate(10)
    log.group.logs[1].identity = b"n" * 16
    assert not await log.start_node(2, 20)
    assert log.read_text() == "# 10"


async def test_first_import_after_a_wipe_does_not_replace_an_earlier_one() -> None:
    entry, _ = await pack_revision(Revision(""), 1)
    earlier = state_machine.order_import(State(), replace(entry, at_s=entry.at_s - 1))
    later = state_machine.order_import(State(), entry)
    assert 0 < later.changed_ms < earlier.changed_ms < entry.changed_ms
    log = Log()
    await log.activate(later.changed_ms)
    assert await log.start_node(1, earlier.changed_ms)
    assert log.read_text() == f"# {earlier.changed_ms}"
