"""Objects that are not in the directory are still found and verified."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from typing import TYPE_CHECKING

import pytest

from neuro.abi.records import FetchOutcome
from neuro.edge.peers.object_announcement_policy import (
    ADMITTED_MAX,
    BATCHES_PER_S_MAX,
    REPLACED_MAX,
    PopularKeys,
    compute_batch_interval_s,
)
from tests.support.peer_cluster import PATIENT, PeerCluster, run_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import ScriptedOrigin

pytestmark = pytest.mark.usefixtures("patient_peers")
FALLBACK_MISSES_MAX = 256  # `PreviousOwners` in zig/src/shared/cluster.zig.
FRESH = b"Cache-Control: max-age=600"


def find_targets(cluster: PeerCluster, owner: int, count: int) -> list[bytes]:
    targets = (b"/%d" % number for number in itertools.count())
    return [*itertools.islice((t for t in targets if cluster.ranked(t)[0].node == owner), count)]


@contextlib.contextmanager
def away(cluster: PeerCluster, *nodes: int) -> Iterator[None]:
    """Remove these nodes from the cluster until the block ends."""
    addresses = {node: cluster.addresses.pop(node) for node in nodes}
    yield
    cluster.addresses.update(addresses)
    for node in nodes:
        cluster[node].control.membership.begin_anew()


async def test_new_nodes_fetch_their_keys_from_previous_owners(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    targets = [b"/%d" % number for number in range(30)]
    async with run_cluster(start_edge, origin.url) as cluster:
        with away(cluster, 2, 3):
            for target in targets:
                origin.gives(target, target, FRESH, *[b"Vary: X-Kind"] * (len(target) % 2))
                await cluster[1].edge.get(target)
        for target, node in zip(targets, itertools.cycle((1, 2, 3))):
            assert (await cluster[node].edge.get(target)).body == target
        for target in targets:
            assert (await cluster.ranked(target)[0].edge.get(target)).body == target
        assert {origin.counts[target] for target in targets} == {1}


async def test_a_node_that_has_just_heard_of_others_does_not_fetch_their_keys(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        (target,) = find_targets(cluster, 2, 1)
        origin.gives(target, b"once", FRESH)
        await cluster[2].edge.get(target)
        with away(cluster, 2):
            client = await cluster[1].edge.connect()
        with contextlib.closing(client):
            client.send(b"GET", target)
            assert (await client.read()).body == b"once"
        assert origin.counts[target] == 1


@pytest.mark.slow
async def test_previous_owners_are_skipped_once_they_stop_helping(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        cluster[2].control.membership.begin_anew()
        for target in find_targets(cluster, 2, FALLBACK_MISSES_MAX + 5):
            origin.gives(target, b"new", FRESH)
            await cluster[2].edge.get(target)
        assert cluster[1].received["miss"] == FALLBACK_MISSES_MAX


async def test_object_stale_at_the_previous_owner_comes_from_the_origin(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        (target,) = find_targets(cluster, 2, 1)
        origin.gives(target, b"old", FRESH)
        with away(cluster, 2):
            await cluster[1].edge.get(target)
        held = cluster[1].edge.slab.acquire(b"http://site.test" + target)
        assert held is not None
        held.refresh(held.born - 20, held.born - 10, 600, 0)
        held.release()
        origin.gives(target, b"new", FRESH)
        assert (await cluster[2].edge.get(target)).body == b"new"


async def test_a_copy_that_no_client_waits_for_has_more_time_than_a_lookup(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    rules = PATIENT._replace(lookup_timeout_ms=0)
    origin.gives(b"/a", b"page", FRESH)
    async with run_cluster(start_edge, origin.url, count=2, rules=rules) as cluster:
        owner, other = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        fetcher = other.edge.service.freshness.fetcher
        copy = fetcher.copy_from_peer(b"http://site.test/a")
        assert copy is not None
        assert (await copy).outcome == FetchOutcome.STORED
        assert (other.sent["entry"], origin.counts[b"/a"]) == (1, 1)


@contextlib.asynccontextmanager
async def garbling(address: str) -> AsyncIterator[str]:
    """Yield the address of a relay that changes a trailing `right` in a response to `wrong`."""
    host, _, port = address.rpartition(":")

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(host, int(port))
        far_writer.write(await reader.readuntil(b"\r\n\r\n"))
        writer.write((await far_reader.readuntil(b"right")).replace(b"right", b"wrong"))
        writer.close()
        far_writer.transport.abort()

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()


async def test_unannounced_body_is_verified_too(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"right", FRESH)
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        async with garbling(cluster.addresses[owner.node]) as cluster.addresses[owner.node]:
            assert (await other.edge.get(b"/a")).body == b"right"
        assert other.sent["wrong"] == 1


async def test_the_hash_that_one_node_has_announced_says_nothing_of_another(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"newer", FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, holder, other = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        held = owner.edge.slab.acquire(b"http://site.test/a")
        assert held is not None
        expires_at = held.expires
        held.release()
        other.control.metadata.set_holders(
            b"/a", holder.node, size=5, expires_at=expires_at, content_hash=bytes(32)
        )
        assert (await other.edge.get(b"/a")).body == b"newer"
        assert origin.counts[b"/a"] == 1


def test_keys_with_most_hits_are_listed_first_and_a_full_list_changes_slowly() -> None:
    keys = PopularKeys(ADMITTED_MAX)
    names = [b"%d" % number for number in range(1_000)]
    for count, name in enumerate(names, 1):
        keys.record_hits(name, 1, count)
    first = names[: -ADMITTED_MAX - 1 : -1]
    assert keys.admit_most_hit() == ([(name, 1) for name in first], [])
    for name in (first[0], *names[:100]):
        keys.record_hits(name, 1, 1)
    admitted, displaced = keys.admit_most_hit()
    assert (len(admitted), displaced) == (REPLACED_MAX, first[1 : REPLACED_MAX + 1])
    assert keys.admit_most_hit() == ([], [])


def test_a_cluster_of_any_size_has_few_batches() -> None:
    assert (
        max(nodes / compute_batch_interval_s(nodes) for nodes in range(1, 129))
        < BATCHES_PER_S_MAX + 0.01
    )
