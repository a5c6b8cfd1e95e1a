"""Moves the uploaded objects of a node to other nodes before it is removed or rebuilt.

The node is marked as leaving in the object table. Its copies then no longer count, so
`neuro.features.objects.object_repair` replaces them, and new writes store enough copies elsewhere.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.object_table import pack_leaving
from neuro.errors import NeuroCacheError
from neuro.raft import ChangeKind, InvalidChange

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.cluster.metadata.object_table import ObjectRecord
    from neuro.raft import Change

WAIT_S: Final = 2.0
"""How long one request waits for the copies. Its sender then repeats it."""
POLL_S: Final = 0.25
KEYS_PER_STEP: Final = 1_024
COUNT_MAX: Final = 10_000
"""Counting stops here, so that polling a large table stays cheap."""


class UploadsMoving(NeuroCacheError):
    """Other nodes are still copying the uploads of a leaving node. Repeat the request."""

    code = "uploads_moving"


async def move_uploads(plane: ClusterControlPlane, node: int, wait_s: float = WAIT_S) -> None:
    """Mark a node as leaving, and return once no upload depends on it.

    Raises:
        UploadsMoving: That takes longer than `wait_s`. The copying continues.
        NeuroCacheError: The mark cannot be committed.
    """
    # Even if the mark exists, the commit shows that the local table has every earlier write.
    await plane.objects.commit(pack_leaving(node, is_leaving=True))
    deadline_s = time.monotonic() + wait_s
    while count := await _count_dependent(plane, node):
        if time.monotonic() >= deadline_s:
            left = f"{count} or more" if count >= COUNT_MAX else count
            raise UploadsMoving(f"the uploads of node {node} are being moved: {left} left")
        await asyncio.sleep(POLL_S)


async def cancel_move(plane: ClusterControlPlane, node: int) -> None:
    """Let the copies of a node count again, if the cluster accepts writes."""
    if node in plane.objects.table.leaving:
        await plane.objects.try_commit([pack_leaving(node, is_leaving=False)])


@contextlib.asynccontextmanager
async def guard_removals(
    plane: ClusterControlPlane, changes: Sequence[Change]
) -> AsyncIterator[None]:
    """Move the uploads of the running members that the block removes. Raises `UploadsMoving`."""
    named = [change.node for change in changes if change.kind is ChangeKind.REMOVE]
    removed = _list_live(plane).intersection(named)
    has_uploads = len(plane.objects.table) > 0
    if has_uploads and len(plane.cache_nodes) > 1:
        for node in removed:
            await move_uploads(plane, node)
    try:
        yield
    except InvalidChange:
        for node in removed:
            await cancel_move(plane, node)
        raise


def _list_live(plane: ClusterControlPlane) -> set[int]:
    return {node.id for node in plane.nodes() if node.content_address}


async def _count_dependent(plane: ClusterControlPlane, node: int) -> int:
    """Count the objects of a node that have too few copies on the running nodes that stay."""
    table = plane.objects.table
    now_s = time.time()
    staying = _list_live(plane).intersection(plane.cache_nodes) - table.leaving - {node}
    keys = table.list_keys()
    count = 0
    for at in range(0, len(keys), KEYS_PER_STEP):
        for key in keys[at : at + KEYS_PER_STEP]:
            record = table.get(key)
            if record is None or record.expires_at <= now_s:
                continue
            if node in record.holders and not _has_enough_copies(record, staying):
                count += 1
        if count >= COUNT_MAX:
            break
        await asyncio.sleep(0)
    return count


def _has_enough_copies(record: ObjectRecord, staying: set[int]) -> bool:
    """Whether the nodes in `staying` have all copies that they can hold, and at least one."""
    possible = max(1, len(staying))
    return len(staying.intersection(record.holders)) >= min(record.copies, possible)
