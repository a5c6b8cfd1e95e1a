"""The paths in `X-Cache-Invalidate` are purged before the response, and durably."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.features.purge.announced_paths import PATHS_MAX, parse_announced_paths
from neuro.features.purge.outbox import INTERVAL_S
from tests.features.purge.purge_node import Node, Nodes, announce, end_requests
from tests.support.site_toml import FRESH, TEXT

if TYPE_CHECKING:
    from tests.support.edge import Edge
    from tests.support.scripted_origin import ScriptedOrigin


@pytest.mark.parametrize("has_quorum", [False, True])
@pytest.mark.virtual_time
async def test_announced_path_is_purged_once(nodes: Nodes, has_quorum: bool) -> None:
    first, second = await nodes.start(2)
    if not has_quorum:
        first.member.disconnect()
    await announce(first.engine, b"http://other.test/")
    await announce(first.engine, b"/, http://site.test/a")
    assert (first.list_served(), len(first.feature.history.recent)) == ("bcd", 1)
    assert second.list_served() == ("bcd" if has_quorum else "abcd")


@pytest.mark.virtual_time
async def test_too_many_announced_paths_purge_the_host(standalone: Node) -> None:
    await announce(standalone.engine, b"/a " * PATHS_MAX)
    assert standalone.list_served() == "bcd"
    await announce(standalone.engine, b"/a " * (PATHS_MAX + 1))
    assert standalone.list_served() == ""


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.virtual_time
async def test_purge_without_a_quorum_reaches_the_others_soon_after_it_is_back(
    nodes: Nodes, restarts: bool
) -> None:
    first, second = await nodes.start(2)
    first.member.disconnect()
    await announce(first.engine, b"/a")
    assert first.member.purges.has_uncommitted
    if restarts:
        await first.restart(is_connected=False)
    await asyncio.sleep(60)
    assert second.list_served() == "abcd"
    first.member.connect()
    await asyncio.sleep(4 * INTERVAL_S)
    assert second.list_served() == "bcd"
    assert len(nodes.cluster.messages) == 1
    assert not first.member.purges.has_uncommitted


@pytest.mark.virtual_time
async def test_path_that_is_announced_during_its_purge_is_purged_again(standalone: Node) -> None:
    release = standalone.disk.hold()
    asyncio.get_running_loop().call_later(1, release.set)
    earlier = asyncio.create_task(announce(standalone.engine, b"/a"))
    await asyncio.sleep(0.5)
    await announce(standalone.engine, b"/a")
    await earlier
    assert len(standalone.list_logged()) == 2


@pytest.mark.virtual_time
async def test_next_process_purges_what_is_announced_after_the_handover(standalone: Node) -> None:
    old_feature, old_engine = standalone.feature, standalone.engine
    await standalone.stop(has_requests=True)
    await standalone.start()
    await announce(old_engine, b"/a")
    await asyncio.sleep(2 * INTERVAL_S)
    assert standalone.list_served() == "bcd"
    await end_requests(old_feature)


@pytest.mark.parametrize(
    ("header", "changed"),
    [
        (b"/*", [b"/", b"/p/1/", b"/p/2/"]),
        (b"/p/1/, http://other.test/", [b"/p/1/"]),
        (b"https://site.test/p/*", [b"/p/1/", b"/p/2/"]),
    ],
)
async def test_announced_paths_are_purged_before_the_response(
    edge: Edge, origin: ScriptedOrigin, header: bytes, changed: list[bytes]
) -> None:
    paths = [b"/", b"/p/1/", b"/p/2/"]
    origin.gives(b"/save", b"", b"X-Cache-Invalidate: " + header)
    for body in (b"old", b"new"):
        await edge.get(b"/save")
        for path in paths:
            origin.gives(path, body, TEXT, FRESH)
            assert (await edge.get(path)).body == b"old"
    await edge.request(b"PUT", b"/save")
    assert [path for path in paths if (await edge.get(path)).body == b"new"] == changed


@given(st.lists(st.sampled_from([*b"/ * , @ : [ ? http:// a.test".split()]) | st.binary()))
def test_announced_paths_stay_on_their_host(parts: list[bytes]) -> None:
    for selector in parse_announced_paths(b"a.test", b"".join(parts)):
        assert selector.text.startswith(b"http://a.test/")
