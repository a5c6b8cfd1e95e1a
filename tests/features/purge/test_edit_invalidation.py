"""Edits take effect on their own node even without a quorum."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.features.purge.edit_invalidation import PATHS_MAX, RETRY_S
from tests.features.purge.purge_node import Node, Nodes

pytestmark = pytest.mark.virtual_time
SITE: Any = SimpleNamespace(rules=SimpleNamespace(title="site"))


async def announce(node: Node, header: bytes) -> None:
    """Pass an `X-Cache-Invalidate` header to the node, and wait until the response may be sent."""
    replied = asyncio.Event()
    request = SimpleNamespace(authority=b"site.test")
    query = SimpleNamespace(request=request, payload=header, reply=replied.set)
    node.engine.handlers["announced-paths"](query)
    await replied.wait()


@pytest.mark.parametrize("has_quorum", [False, True])
async def test_announced_path_is_purged_once(nodes: Nodes, has_quorum: bool) -> None:
    first, second = await nodes.start(2)
    if not has_quorum:
        first.member.disconnect()
    await announce(first, b"http://other.test/")
    await announce(first, b"/, http://site.test/a")
    assert (first.list_served(), len(first.feature.history.recent)) == ("bcd", 1)
    assert second.list_served() == ("bcd" if has_quorum else "abcd")


async def test_too_many_announced_paths_purge_the_host(standalone: Node) -> None:
    await announce(standalone, b"/a " * PATHS_MAX)
    assert standalone.list_served() == "bcd"
    await announce(standalone, b"/a " * (PATHS_MAX + 1))
    assert standalone.list_served() == ""


async def test_edit_without_a_quorum_is_applied_once_here_and_later_everywhere(
    nodes: Nodes,
) -> None:
    first, second = await nodes.start(2)
    first.member.disconnect()
    await first.feature.invalidate_pages(SITE)
    await asyncio.sleep(4 * RETRY_S)
    assert [purge.is_soft for purge in first.feature.history.recent] == [True]
    first.member.connect()
    await asyncio.sleep(8 * RETRY_S)
    replicated = second.feature.history.recent[-1]
    assert (replicated.find_edited_site(), replicated.is_soft) == ("site", True)


async def test_edit_during_a_purge_waits_for_the_next_purge(standalone: Node) -> None:
    release = standalone.disk.hold()
    asyncio.get_running_loop().call_later(1, release.set)
    earlier = asyncio.create_task(standalone.feature.invalidate_pages(SITE))
    await asyncio.sleep(0.5)
    await standalone.feature.invalidate_pages(SITE)
    await earlier
    assert len(standalone.list_logged()) == 2


async def test_stopped_node_does_not_delay_the_response_to_an_edit(standalone: Node) -> None:
    await standalone.stop()
    await standalone.feature.invalidate_pages(SITE)
    await announce(standalone, b"/a")
    assert not standalone.feature.history.recent
