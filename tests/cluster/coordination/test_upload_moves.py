"""When a node may be removed without losing an upload."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
import pytest_asyncio

from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.cluster.coordination import upload_moves
from neuro.cluster.coordination.upload_moves import (
    POLL_S,
    WAIT_S,
    UploadsMoving,
    cancel_move,
    guard_removals,
    move_uploads,
)
from neuro.cluster.metadata.object_table import (
    ObjectRecord,
    Preconditions,
    pack_add_holder,
    pack_leaving,
    pack_write,
)
from neuro.raft import Change, ChangeKind, InvalidChange
from tests.support.memory_object_log import NodeLog, SharedLog

pytestmark = pytest.mark.virtual_time

NOW_S = 1_000
REMOVAL = Change(ChangeKind.REMOVE, 3)


@pytest.fixture
def shared() -> SharedLog:
    return SharedLog([1, 2, 3])


@pytest_asyncio.fixture
async def plane(shared: SharedLog, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    """The control plane of node 1 in a cluster of three running nodes."""
    virtual_time = SimpleNamespace(monotonic=asyncio.get_running_loop().time, time=lambda: NOW_S)
    monkeypatch.setattr(upload_moves, "time", virtual_time)
    own, _, _ = (NodeLog(shared, node) for node in (1, 2, 3))
    async with own.objects:
        yield own


def put(key: bytes, holders: list[int], copies: int = 2, expires_at: int = NOW_S + 1) -> bytes:
    record = ObjectRecord(key, b"etag", 1, expires_at, copies, tuple(holders))
    return pack_write(key, key, record, Preconditions(), 0)


async def may_leave(plane: Any, node: int) -> bool:
    try:
        await move_uploads(plane, node, wait_s=0)
    except UploadsMoving:
        return False
    return True


@pytest.mark.parametrize(
    ("message", "is_allowed"),
    [
        (put(b"key", [3], copies=1), False),
        (put(b"key", [3, 1]), False),
        (put(b"key", [3, 1], copies=1), True),
        (put(b"key", [3, 1, 2]), True),
        (put(b"key", [3, 1, 2], copies=3), True),
        (put(b"key", [1]), True),
        (put(b"key", [3], expires_at=NOW_S), True),
    ],
    ids=["only", "too few", "spare", "enough", "no more nodes", "not a holder", "expired"],
)
async def test_node_may_leave_once_the_others_have_enough_copies(
    shared: SharedLog, plane: Any, message: bytes, is_allowed: bool
) -> None:
    shared.commit(message)
    assert await may_leave(plane, 3) == is_allowed
    assert shared.table.leaving == {3}


@pytest.mark.parametrize("state", ["down", "leaving", "without a cache"])
async def test_copy_counts_only_on_a_running_node_that_stays(
    shared: SharedLog, plane: Any, state: str
) -> None:
    shared.commit(put(b"key", [3, 2], copies=1))
    match state:
        case "down":
            del shared.live[2]
        case "leaving":
            shared.commit(pack_leaving(2, is_leaving=True))
        case "without a cache":
            shared.members.remove(2)
    assert not await may_leave(plane, 3)


async def test_last_node_that_stays_keeps_its_uploads(shared: SharedLog, plane: Any) -> None:
    shared.commit(put(b"key", [3]), *(pack_leaving(node, is_leaving=True) for node in (1, 2)))
    assert not await may_leave(plane, 3)


async def test_lagging_node_counts_the_writes_before_an_existing_mark(
    shared: SharedLog, plane: Any
) -> None:
    shared.commit(pack_leaving(3, is_leaving=True))
    plane.is_lagging = True
    shared.commit(put(b"key", [3]))
    assert not await may_leave(plane, 3)


async def test_node_may_not_leave_without_a_quorum(plane: Any) -> None:
    plane.disconnect()
    with pytest.raises(LogUnavailable):
        await move_uploads(plane, 3)


async def test_move_ends_soon_after_the_last_copy_arrives(shared: SharedLog, plane: Any) -> None:
    shared.commit(put(b"key", [3, 1]))
    copied = pack_add_holder(b"key", b"key", 2)
    asyncio.get_running_loop().call_later(WAIT_S / 2, shared.commit, copied)
    async with asyncio.timeout(WAIT_S / 2 + 2 * POLL_S):
        await move_uploads(plane, 3)
    assert shared.commands[-1] == copied


@pytest.mark.parametrize(("count", "left"), [(1, "1"), (2, "2 or more"), (3, "2 or more")])
async def test_error_counts_the_remaining_uploads_up_to_a_limit(
    shared: SharedLog, plane: Any, monkeypatch: pytest.MonkeyPatch, count: int, left: str
) -> None:
    monkeypatch.setattr(upload_moves, "KEYS_PER_STEP", 1)
    monkeypatch.setattr(upload_moves, "COUNT_MAX", 2)
    shared.commit(put(b"other", [1, 2]), *(put(b"%d" % key, [3]) for key in range(count)))
    async with asyncio.timeout(POLL_S / 2):
        with pytest.raises(UploadsMoving, match=f"node 3 are being moved: {left} left"):
            await move_uploads(plane, 3, wait_s=0)


async def test_upload_that_is_deleted_during_the_count_does_not_count(
    shared: SharedLog, plane: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upload_moves, "KEYS_PER_STEP", 1)
    shared.commit(*(put(b"%d" % key, [1, 2]) for key in range(20)), put(b"last", [3]))
    is_marked = asyncio.Event()
    plane.watch(is_marked.set)

    async def delete_during_the_count() -> None:
        await is_marked.wait()
        for _ in range(10):
            await asyncio.sleep(0)
        shared.commit(pack_write(b"last", b"deletion", None, Preconditions(), 0))

    is_allowed, _ = await asyncio.gather(may_leave(plane, 3), delete_during_the_count())
    assert is_allowed


async def test_cancellation_commits_only_if_the_node_is_marked(
    shared: SharedLog, plane: Any
) -> None:
    shared.commit(pack_leaving(3, is_leaving=True))
    for node in 2, 3:
        await cancel_move(plane, node)
    assert shared.commands[1:] == [pack_leaving(3, is_leaving=False)]


async def test_removal_is_not_attempted_while_uploads_depend_on_the_node(
    shared: SharedLog, plane: Any
) -> None:
    shared.commit(put(b"key", [3, 1]))
    with pytest.raises(UploadsMoving):
        async with guard_removals(plane, [REMOVAL]):
            pytest.fail("the node is removed")
    assert shared.table.leaving == {3}


@pytest.mark.parametrize("reason", ["no uploads", "down", "no edge", "last cache", "no removal"])
async def test_change_that_cannot_move_any_upload_marks_no_node(
    shared: SharedLog, plane: Any, reason: str
) -> None:
    change = REMOVAL
    if reason != "no uploads":
        shared.commit(put(b"key", [3]))
    match reason:
        case "down":
            del shared.live[3]
        case "no edge":
            shared.live[3].content_address = ""
        case "last cache":
            shared.members = {3}
        case "no removal":
            change = Change(ChangeKind.ADD_LEARNER, 3)
    async with guard_removals(plane, [change]):
        assert shared.table.leaving == set()


@pytest.mark.parametrize(("error", "leaving"), [(InvalidChange, set()), (LogUnavailable, {3})])
async def test_mark_is_removed_only_if_the_removal_is_certainly_rejected(
    shared: SharedLog, plane: Any, error: type[Exception], leaving: set[int]
) -> None:
    shared.commit(put(b"key", [1, 2, 3]))
    with pytest.raises(error):
        async with guard_removals(plane, [REMOVAL]):
            raise error
    assert shared.table.leaving == leaving
