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
    live = _list_live(plane)
    removed = live.intersection(each.node for each in changes if each.kind is ChangeKind.REMOVE)
    for node in removed if len(plane.objects.table) and len(plane.cache_nodes) > 1 else ():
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
    table, count, now_s = plane.objects.table, 0, time.time()
    staying = _list_live(plane).intersection(plane.cache_nodes) - table.leaving - {node}
    keys = table.list_keys()
    for at in range(0, len(keys), KEYS_PER_STEP):
        for record in map(table.get, keys[at : at + KEYS_PER_STEP]):
            if record is not None and node in record.holders and record.expires_at > now_s:
                needed = min(record.copies, max(1, len(staying)))
                count += len(staying.intersection(record.holders)) < needed
        if count >= COUNT_MAX:
            break
        await asyncio.sleep(0)
    return count
