"""Collects the confirmations of a write through a tree, so that no node contacts all others.

A node divides the nodes into at most `FAN_OUT` groups. The first node of each group confirms the
write for itself, and collects the confirmations of the rest of its group in the same way.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    Delegate = Callable[[int, Sequence[int]], Awaitable[Sequence[int] | None]]
    """Has a node confirm a write and query other nodes. Returns those of the others that have
    confirmed it, or None if the node itself has not.
    """

FAN_OUT: Final = 4
"""A write reaches 20 nodes in 2 round trips, and 340 in 4."""


async def collect_confirmations(nodes: Sequence[int], delegate: Delegate) -> list[int]:
    """Return the nodes that have confirmed a write. The caller takes over for any that fails."""

    async def query(first: int, *rest: int) -> list[int]:
        if (confirmed := await delegate(first, rest)) is None:
            return await collect_confirmations(rest, delegate)
        return [first, *confirmed]

    groups = (nodes[at::FAN_OUT] for at in range(min(FAN_OUT, len(nodes))))
    results = await asyncio.gather(*(query(*group) for group in groups))
    return [node for confirmed in results for node in confirmed]
