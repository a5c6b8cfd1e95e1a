"""Waits for the Raft members of a `Cluster`, which are queried through their KV client ports.

These functions do not block the event loop, on which the cluster's relays may run.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from typing import Any

from neuro.kvstore.client_protocol.errors import ClientError
from tests.support.cluster import Cluster
from tests.support.failure_report import describe_cluster, find_ended
from tests.support.node_process import DEADLINE_S, SLOW_POLL_S

Status = dict[str, Any]


async def read_member_status(cluster: Cluster, node: int) -> Status | None:
    """Return a member's own status, or None if it does not respond."""
    async with cluster.client(node, timeout_ms=1_000) as client:
        try:
            return await client.call("status")
        except ClientError:
            return None


async def _read_statuses(cluster: Cluster, nodes: Sequence[int]) -> list[Status]:
    found = await asyncio.gather(*(read_member_status(cluster, node) for node in nodes))
    return [status for status in found if status is not None]


async def _poll_statuses(
    cluster: Cluster, nodes: Sequence[int], what: str
) -> AsyncIterator[list[Status]]:
    """Repeatedly yield the statuses of those members that respond.

    Raises:
        AssertionError: A node exited by itself, or the deadline for `what` passed.
    """
    deadline_s, pause_s = time.monotonic() + DEADLINE_S, 0.05
    while True:
        yield (statuses := await _read_statuses(cluster, nodes))
        processes = {node: each.process for node, each in cluster.nodes.items()}
        if find_ended(processes) or time.monotonic() > deadline_s:
            logs = {node: each.log_file for node, each in cluster.nodes.items()}
            by_node = {status["node"]: status for status in statuses}
            raise AssertionError(f"expected {what}\n{describe_cluster(processes, logs, by_node)}")
        await asyncio.sleep(pause_s)
        pause_s = min(1.3 * pause_s, SLOW_POLL_S)  # Each poll connects to every member again.


def _select_leader(statuses: list[Status]) -> int:
    claims = [(each["term"], each["node"]) for each in statuses if each["role"] == "leader"]
    return int(max(claims)[1]) if claims else 0


async def find_leader(cluster: Cluster) -> int:
    """Return the member that claims leadership in the latest term, or 0 if none does."""
    return _select_leader(await _read_statuses(cluster, list(cluster.nodes)))


async def wait_for_leader(cluster: Cluster, *among: int) -> int:
    """Wait until one of these members, or of the initial ones, leads. Return its ID."""
    polls = _poll_statuses(cluster, among or cluster.ids, "a leader")
    while not (leader := _select_leader(await anext(polls))):
        pass
    return leader


async def wait_until_equal(cluster: Cluster) -> list[Status]:
    """Wait until all running members report one applied index, and assert that their states match.

    Nodes keep writing their own metadata, so they may report the same index at different times.
    """
    nodes, by_index = list(cluster.nodes), dict[int, dict[int, Status]]()
    polls = _poll_statuses(cluster, nodes, "equal applied indexes")
    while True:
        for status in await anext(polls):
            found = by_index.setdefault(status["applied_index"], {})
            found[status["node"]] = status
            if len(found) == len(nodes):
                assert len({each["state_hash"] for each in found.values()}) == 1, found
                return list(found.values())


async def wait_until_caught_up(cluster: Cluster) -> None:
    """Wait until all running members vote and have applied what any had. Writes may continue."""
    nodes, goal = list(cluster.nodes), None
    async for statuses in _poll_statuses(cluster, nodes, "that all members catch up"):
        indexes = [status["applied_index"] for status in statuses if not status["voteless"]]
        if len(indexes) == len(nodes):
            goal = max(indexes) if goal is None else goal
            if min(indexes) >= goal:
                return
