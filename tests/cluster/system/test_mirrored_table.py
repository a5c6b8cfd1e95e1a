"""Where private keys are kept while a node is alone, joins a cluster, or loses its log."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.metadata import commands, owners
from neuro.cluster.system.local_table import LocalTable
from neuro.cluster.system.mirrored_table import MirroredTable
from tests.cluster.replica_group import run_ready_tasks
from tests.cluster.system.table_fixtures import NOW_S, TableGroup, fill_quota, record_changes

pytestmark = pytest.mark.virtual_time

KEY, OTHER_KEY = "account/a", "account/b"
"""Entries that are copied to files."""
CHALLENGE = "acme-challenge/a"
"""An entry that is not."""
LOCK = owners.ACME_LOCK.prefix
OBSOLETE = b"obsolete"
LONG_S = 600
"""Longer than all delays of the table."""


class FallibleFiles(LocalTable):
    failure_count = 0
    """How many of the next writes fail."""

    async def put(self, name: str, value: bytes | None) -> None:
        if self.failure_count:
            self.failure_count -= 1
            raise OSError(errno.ENOSPC, "No space left on device")
        await super().put(name, value)


class Node:
    """The parts of one node's `MirroredTable`."""

    def __init__(self, directory: Path) -> None:
        self.group = TableGroup()
        self.shared = self.group.add_table(1)
        self.log = self.group.logs[1]
        self.files = FallibleFiles(directory)
        self.company = asyncio.Event()
        self.stack = contextlib.AsyncExitStack()

    async def start(self, *, is_alone: bool = False, wait_s: float = LONG_S) -> MirroredTable:
        company = self.company if is_alone else None
        table = MirroredTable(self.files, self.shared, company, lambda _, value: value == OBSOLETE)
        self.changes = record_changes(table, owners.ACME_ACCOUNTS)
        await self.stack.enter_async_context(table)
        await asyncio.sleep(wait_s)
        return table

    async def add_member(self) -> None:
        self.company.set()
        await asyncio.sleep(LONG_S)

    def list_writes(self) -> list[tuple[str, bytes]]:
        """Return the name and value in each of this node's proposals."""
        return [commands.split_system_value(each.body)[:2] for each in self.log.proposals]


@pytest.fixture
async def node(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> AsyncIterator[Node]:
    made = Node(tmp_path)
    async with made.stack:
        yield made
    assert not [record for record in caplog.get_records("call") if record.exc_info]


async def is_current(table: MirroredTable) -> bool:
    waiting = asyncio.create_task(table.wait_current())
    await run_ready_tasks()
    return not waiting.cancel()


@pytest.mark.parametrize(("own", "shared"), [(b"1", b"2"), (b"2", b"1")])
async def test_newer_of_a_file_and_an_entry_of_the_log_replaces_the_other(
    node: Node, own: bytes, shared: bytes
) -> None:
    await node.files.put(KEY, own)
    node.group.put(KEY, shared)
    write_backs: list[str] = []
    table = MirroredTable(
        node.files,
        node.shared,
        None,
        is_newer=lambda _, one, other: one > other,
        on_write_back=lambda: write_backs.append(KEY),
    )
    async with table:
        await asyncio.sleep(LONG_S)
        assert node.files.get(KEY) == node.shared.get(KEY) == b"2"
        assert bool(write_backs) is (own > shared)
        node.group.put(KEY, b"0")  # As after a restore.
        assert (table.get(KEY), table.items("account/")) == (b"2", {KEY: b"2"})
        await asyncio.sleep(LONG_S)
        assert node.files.get(KEY) == node.shared.get(KEY) == b"2"


# -- A single node.


async def test_single_node_writes_nothing_to_its_log(node: Node) -> None:
    table = await node.start(is_alone=True)
    await table.put(KEY, b"1")
    await table.create(CHALLENGE, b"2")
    assert await table.try_lock(60)
    await table.unlock()
    assert table.items("") == node.files.items("") == {KEY: b"1", CHALLENGE: b"2"}
    assert table.get(CHALLENGE) == b"2"
    assert node.changes == [[KEY]]
    assert not node.log.proposals
    assert not node.log.compaction_indexes


async def test_single_node_moves_keys_from_its_log_to_files_and_a_file_wins(node: Node) -> None:
    await node.files.put(KEY, b"file")
    for name in (KEY, OTHER_KEY, CHALLENGE):
        node.group.put(name, b"log")
    table = await node.start(is_alone=True)
    assert table.items("") == node.files.items("") == {KEY: b"file", OTHER_KEY: b"log"}
    assert node.shared.items("") == {CHALLENGE: b"log"}
    assert node.log.compaction_indexes == [len(node.group.commands)]
    assert node.changes == [[KEY, OTHER_KEY]]


async def test_keys_stay_in_the_log_if_one_cannot_be_saved(node: Node) -> None:
    node.group.put(KEY, b"1")
    node.group.put(OTHER_KEY, b"2")
    node.files.failure_count = 1
    table = await node.start(is_alone=True)
    assert await is_current(table)
    assert node.shared.items("") == {KEY: b"1", OTHER_KEY: b"2"}


# -- A single node that becomes a cluster.


async def test_files_are_uploaded_under_the_lock_and_replace_the_log(node: Node) -> None:
    table = await node.start(is_alone=True)
    for name in (KEY, OTHER_KEY, CHALLENGE):
        await table.put(name, b"file")
    node.group.put(KEY, b"log")
    node.group.put(OTHER_KEY, b"file")
    await node.add_member()
    locked, *copies, unlocked = node.list_writes()
    assert (locked[0], unlocked) == (LOCK, (LOCK, b""))
    assert sorted(copies) == [(KEY, b"file"), (CHALLENGE, b"file")]
    assert node.shared.items("") == dict.fromkeys([KEY, OTHER_KEY, CHALLENGE], b"file")


@pytest.mark.parametrize("is_held", [True, False])
async def test_lock_of_a_single_node_is_carried_into_the_cluster(node: Node, is_held: bool) -> None:
    table = await node.start(is_alone=True)
    await table.try_lock(777)
    if not is_held:
        await table.unlock()
    await node.add_member()
    assert node.list_writes() == ([(LOCK, b"1 %d" % (NOW_S + 777))] if is_held else [])


async def test_change_is_reported_once_after_a_node_has_become_a_member(node: Node) -> None:
    await node.start(is_alone=True)
    await node.add_member()
    node.group.put(KEY, b"1")
    await run_ready_tasks()
    assert (node.files.get(KEY), node.changes) == (b"1", [[KEY]])


async def test_only_the_first_upload_replaces_entries_of_other_nodes(node: Node) -> None:
    table = await node.start(is_alone=True)
    await table.put(KEY, b"ours")
    await node.add_member()
    node.group.put(KEY, b"")
    node.log.is_paused = True
    node.group.put(KEY, b"theirs")
    await asyncio.sleep(LONG_S)
    assert node.shared.get(KEY) == node.files.get(KEY) == b"theirs"


# -- A member of a cluster.


async def test_member_reads_its_files_and_cannot_write_until_the_log_is_current(node: Node) -> None:
    await node.files.put(KEY, b"file")
    node.log.is_current.clear()
    table = await node.start()
    node.group.put(KEY, b"replayed")
    with pytest.raises(TimeoutError):
        await table.put(OTHER_KEY, b"1")
    assert (table.get(KEY), table.items(""), node.changes) == (b"file", {KEY: b"file"}, [])
    node.log.is_current.set()
    assert await is_current(table)
    assert table.get(KEY) == node.files.get(KEY) == b"replayed"
    assert node.changes == [[KEY]]


async def test_member_uploads_only_the_keys_that_the_log_lacks(node: Node) -> None:
    for name in (KEY, OTHER_KEY, CHALLENGE):
        await node.files.put(name, b"file")
    node.group.put(OTHER_KEY, b"log")
    table = await node.start()
    assert [name for name, _ in node.list_writes()] == [LOCK, KEY, LOCK]
    assert table.items("") == node.shared.items("") == {KEY: b"file", OTHER_KEY: b"log"}
    assert table.get(CHALLENGE) == b""


async def test_upload_is_retried_until_there_is_a_quorum(node: Node) -> None:
    await node.files.put(KEY, b"1")
    node.log.error = LogUnavailable()
    table = await node.start(wait_s=10)
    assert not await is_current(table)
    node.log.error = None
    await asyncio.sleep(LONG_S)
    assert node.shared.items("") == {KEY: b"1"}


@pytest.mark.parametrize(("name", "waits"), [(KEY, False), (LOCK, False), (CHALLENGE, True)])
async def test_member_of_an_empty_cluster_waits_for_the_uploads_of_others(
    node: Node, name: str, waits: bool
) -> None:
    node.group.put(name, b"2 0")
    table = await node.start(wait_s=0)
    assert await is_current(table) is not waits
    await asyncio.sleep(LONG_S)
    assert await is_current(table)


async def test_member_that_waits_for_uploads_serves_the_challenge_of_another(node: Node) -> None:
    table = await node.start(wait_s=0)
    changes = record_changes(table, owners.ACME_CHALLENGES)
    assert not await is_current(table)
    node.group.put(CHALLENGE, b"1")
    await run_ready_tasks()
    assert table.items(owners.ACME_CHALLENGES.prefix) == {CHALLENGE: b"1"}
    assert changes == [[CHALLENGE]]


async def test_member_writes_to_the_log_and_copies_only_keys_to_files(node: Node) -> None:
    table = await node.start()
    await table.put(KEY, b"1")
    await table.create(KEY, b"2")
    await table.put(CHALLENGE, b"3")
    await run_ready_tasks()
    assert table.items("") == node.shared.items("") == {KEY: b"1", CHALLENGE: b"3"}
    assert table.get(CHALLENGE) == b"3"
    assert node.files.items("") == {KEY: b"1"}
    assert node.changes == [[KEY]]


async def test_member_reads_a_new_value_before_its_file_is_updated(node: Node) -> None:
    node.group.put(KEY, b"old")
    table = await node.start()
    node.group.put(KEY, b"new")
    assert (table.get(KEY), table.items(""), node.files.get(KEY)) == (b"new", {KEY: b"new"}, b"old")


async def test_member_uses_the_lock_of_the_cluster(node: Node) -> None:
    table = await node.start()
    other = node.group.add_table(2)
    assert await table.try_lock(60)
    assert not await other.try_lock(60)
    await table.unlock()
    assert await other.try_lock(60)
    assert not await table.try_lock(60)


async def test_unchanged_files_are_not_rewritten_at_a_restart(node: Node) -> None:
    await node.files.put(KEY, b"1")
    node.group.put(KEY, b"1")
    written = record_changes(node.files, owners.ACME_ACCOUNTS)
    await node.start()
    assert not written
    assert not node.log.proposals


async def test_failed_write_leaves_the_file_unchanged(node: Node) -> None:
    node.group.put(KEY, b"1")
    table = await node.start()
    node.log.error = LogUnavailable()
    with pytest.raises(LogUnavailable):
        await table.put(KEY, b"2")
    assert node.files.get(KEY) == b"1"


@pytest.mark.parametrize("method", ["put", "discard"])
async def test_own_deletion_removes_both_copies(node: Node, method: str) -> None:
    node.group.put(KEY, b"1")
    table = await node.start()
    if method == "put":
        await table.put(KEY, None)
    else:
        await table.discard(KEY, b"1")
    await asyncio.sleep(LONG_S)
    assert node.shared.items("") == node.files.items("") == {}
    assert node.list_writes() == [(KEY, b"")]


@pytest.mark.parametrize(("value", "left"), [(b"1", {KEY: b"1"}), (OBSOLETE, {})])
async def test_deletion_by_another_node_lasts_only_if_the_key_is_obsolete(
    node: Node, value: bytes, left: dict[str, bytes]
) -> None:
    node.group.put(KEY, value)
    table = await node.start()
    node.group.put(KEY, b"")
    assert (table.get(KEY), table.items("")) == (value, {KEY: value})
    await asyncio.sleep(LONG_S)
    assert node.shared.items("") == node.files.items("") == left


async def test_failed_copies_are_retried_with_the_next_change_of_a_key(node: Node) -> None:
    await node.start()
    node.files.failure_count = 1
    node.group.put(KEY, b"1")
    node.group.put(OTHER_KEY, b"2")
    await asyncio.sleep(LONG_S)
    node.group.put(CHALLENGE, b"3")
    await asyncio.sleep(LONG_S)
    assert node.files.items("") == {}
    node.group.put("tickets", b"4")
    await run_ready_tasks()
    assert node.files.items("") == {KEY: b"1", OTHER_KEY: b"2", "tickets": b"4"}


# -- Quotas.


@pytest.mark.parametrize("method", ["put", "create"])
async def test_key_above_the_quota_stays_in_its_file_until_there_is_space(
    node: Node, method: str
) -> None:
    filler, *_ = fill_quota(node.group, owners.ACME_ACCOUNTS)
    table = await node.start()
    await getattr(table, method)(KEY, b"1")
    assert (table.get(KEY), node.changes[-1]) == (b"1", [KEY])
    node.log.proposals.clear()
    await asyncio.sleep(LONG_S)
    assert not node.log.proposals
    await table.put(filler, None)
    await asyncio.sleep(LONG_S)
    assert node.shared.get(KEY) == b"1"


async def test_rejected_upload_is_retried_only_after_a_deletion(node: Node) -> None:
    node.group.put(KEY, b"1")
    table = await node.start()
    node.log.errors.append(CommandRejected())
    node.group.put(KEY, b"")
    await asyncio.sleep(LONG_S)
    await table.put(OTHER_KEY, b"2")
    await asyncio.sleep(LONG_S)
    assert node.shared.get(KEY) == b""
    await table.put(OTHER_KEY, None)
    await asyncio.sleep(LONG_S)
    assert node.shared.get(KEY) == b"1"


@pytest.mark.parametrize("name", [KEY, CHALLENGE])
async def test_rejected_write_raises_if_a_file_would_not_be_read(node: Node, name: str) -> None:
    node.group.put(KEY, b"old")
    table = await node.start()
    node.log.error = CommandRejected()
    with pytest.raises(CommandRejected):
        await table.put(name, b"new")
    assert node.files.items("") == {KEY: b"old"}
