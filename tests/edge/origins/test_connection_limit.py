"""A site's connection limit, and the order and timeout of the queue in front of it."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

import pytest

from neuro.abi.records import BackgroundKind
from neuro.config import load_config
from neuro.edge.origins.fair_queue import FairQueue, SlotHolder
from neuro.engine.internal_request_info import make_anonymous_request
from neuro.server import startup_resources
from neuro.server.edge_settings import make_edge_settings
from neuro.util import fd_limits
from tests.edge.access.configured_edge import open_edge, write_config
from tests.support.crowded_site import CrowdedSite
from tests.support.edge import Client, poll_until
from tests.support.scripted_origin import ScriptedOrigin

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

REVALIDATED_IN_BACKGROUND = b"Cache-Control: max-age=1, stale-while-revalidate=600"


@contextlib.asynccontextmanager
async def open_site(
    directory: Path, origin: ScriptedOrigin, rules: str, node: str = ""
) -> AsyncIterator[CrowdedSite]:
    node = f"prediction.enabled = false\n{node}"
    async with open_edge(directory, origin.url, rules, node) as edge:
        site = CrowdedSite(edge, origin)
        try:
            yield site
        finally:
            await site.close()


async def wait_until_queued(site: CrowdedSite, count: int) -> None:
    def count_queued() -> int:
        return site.edge.service.upstream_stats()[site.origin.url]["queued_requests"]

    await poll_until(lambda: count_queued() == count)


async def serve_queue(site: CrowdedSite, count: int) -> list[bytes]:
    """Free the connections, and return the targets of the next `count` origin requests."""
    known = len(site.origin.requests)
    site.release_held()
    await poll_until(lambda: len(site.origin.requests) >= known + count)
    return [request.target for request in site.origin.requests[known:]]


def test_sites_and_routes_have_their_own_limit_and_queue_timeout(tmp_path: Path) -> None:
    rules = """
        connections_max = 8
        timeouts.queue = "3s"
        shield = ["http://shield"]
        route = [
          { path = ["/a"], origins = ["http://limited"], connections_max = 2 },
          { path = ["/b"], origins = ["http://unlimited"], timeouts.queue = "4s" },
        ]
        [[site]]
        hosts = ["other.test"]
        origins = ["http://other"]
        timeouts.first_byte = "5s"
    """
    write_config(tmp_path, "http://own", rules, "origin.connections_max = 50")
    settings = make_edge_settings(load_config({}, {}, directory=tmp_path).config, "node")
    found = {
        member.origin.url: (member.origin.connections_max, member.origin.timeouts.queue_ms)
        for site in settings.sites
        for origins in site.origin_sets
        for member in origins.members
    }
    assert found == {
        "http://own": (8, 3_000),
        "http://shield": (50, 3_000),
        "http://limited": (2, 3_000),
        "http://unlimited": (50, 4_000),
        "http://other": (50, 5_000),
    }


async def test_requests_beyond_the_limit_wait_and_hits_do_not(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_site(tmp_path, origin, "connections_max = 3") as site:
        await site.browse(b"/cached")
        await site.hold(3)
        waiting = [site.browse(b"/page?%d" % number) for number in range(5)]
        await wait_until_queued(site, 5)
        assert (await site.browse(b"/cached")).status == 200
        assert len(origin.requests) == 1 + 3
        site.release_held()
        assert {reply.status for reply in await asyncio.gather(*waiting)} == {200}


async def test_queue_timeout_gives_a_stale_response_or_a_503(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/old", b"old", b"Cache-Control: max-age=1, stale-if-error=600", b"Age: 5")
    async with open_site(tmp_path, origin, 'connections_max = 2\ntimeouts.queue = "50ms"') as site:
        await site.browse(b"/old")
        await site.hold(2)
        reply = await site.browse(b"/page")
        assert (reply.status, reply.get(b"retry-after")) == (503, b"1")
        assert reply.cache_status.endswith(b"detail=upstream_busy")
        assert (await site.browse(b"/old")).body == b"old"
        assert (origin.counts[b"/page"], origin.counts[b"/old"]) == (0, 1)


async def test_sites_that_share_an_origin_take_turns(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    other = f'[[site]]\nhosts = ["other.test"]\norigins = ["{origin.url}"]'
    async with open_site(tmp_path, origin, other, "origin.connections_max = 1") as site:
        await site.hold(1)
        for number in range(5):
            site.browse(b"/page?%d" % number)
        await wait_until_queued(site, 5)
        with contextlib.closing(await site.edge.connect()) as client:
            client.writer.write(b"GET /page?other HTTP/1.1\r\nHost: other.test\r\n\r\n")
            await wait_until_queued(site, 6)
            assert (await serve_queue(site, 6)).index(b"/page?other") == 1


@pytest.mark.parametrize("method", [b"GET", b"POST"])
async def test_request_does_not_wait_for_the_backlog_of_another_client(
    origin: ScriptedOrigin, tmp_path: Path, method: bytes
) -> None:
    async with open_site(tmp_path, origin, "connections_max = 1") as site:
        await site.hold(1)
        for number in range(5):
            site.browse(b"/page?%d" % number, client="192.0.2.1")
        await wait_until_queued(site, 5)
        site.start_request(b"/cached", client="192.0.2.2", method=method)
        await wait_until_queued(site, 6)
        assert (await serve_queue(site, 6)).index(b"/cached") == 1


async def test_background_revalidation_goes_last(origin: ScriptedOrigin, tmp_path: Path) -> None:
    origin.gives(b"/old", b"old", REVALIDATED_IN_BACKGROUND, b"Age: 5")
    async with open_site(tmp_path, origin, "connections_max = 1") as site:
        await site.browse(b"/old")
        await site.hold(1)
        assert (await site.browse(b"/old")).body == b"old"
        await wait_until_queued(site, 1)
        for number in range(3):
            site.browse(b"/page?%d" % number)
        await wait_until_queued(site, 4)
        assert (await serve_queue(site, 4))[-1] == b"/old"


async def test_background_request_that_a_client_waits_for_is_not_last(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_site(tmp_path, origin, "connections_max = 1") as site:
        await site.hold(1)
        request = make_anonymous_request(b"http://site.test/cached")
        background = site.edge.service.fetches.background
        background.start(BackgroundKind("prefetch"), request, (), key=request.key, skipped_tags=0)
        await wait_until_queued(site, 1)
        (pool,) = site.edge.service._pools.values()
        assert not pool.slots.queue.is_scarce
        site.browse(b"/cached")
        await poll_until(lambda: pool.slots.queue.is_scarce)
        await wait_until_queued(site, 1)
        site.browse(b"/page")
        await wait_until_queued(site, 2)
        assert await serve_queue(site, 2) == [b"/cached", b"/page"]


async def test_background_request_takes_no_slot_that_a_client_waits_for() -> None:
    queue, client = FairQueue(10), SlotHolder("192.0.2.1", has_body=False)
    background = SlotHolder("192.0.2.2", has_body=False, is_background=True)
    while queue.try_acquire(client):
        pass
    assert queue.count < queue.limit
    waiting = asyncio.create_task(queue.wait(client, 60))
    await asyncio.sleep(0)
    assert not queue.try_acquire(background)
    waiting.cancel()
    await asyncio.wait([waiting])
    assert queue.try_acquire(background)


def count_placed(site: CrowdedSite) -> int:
    """Return how many requests are complete, held by the origin or queued for it."""
    stats = site.edge.service.upstream_stats()[site.origin.url]
    return sum(task.done() for task in site.tasks) + len(site.held) + stats["queued_requests"]


async def test_origin_with_a_queue_is_skipped_while_another_has_none(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    await (other := ScriptedOrigin()).start()
    other.gives(b"/hold", b"other", b"Cache-Control: no-store")
    both = f'origins = ["{origin.url}", "{other.url}"]'
    rules = f'route = [{{ path = ["/hold"], {both}, connections_max = 1 }}]'
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(other.stop)
        site = await stack.enter_async_context(open_site(tmp_path, origin, rules))
        # Round-robin alternates until a request is queued for the origin that holds its response.
        for number in range(4):
            site.browse(b"/hold?%d" % number)
            await poll_until(lambda: count_placed(site) == len(site.tasks))
        await wait_until_queued(site, 1)
        for number in range(4, 8):
            assert (await site.browse(b"/hold?%d" % number)).body == b"other"


def count_connections(site: CrowdedSite) -> tuple[int, int]:
    """Return how many origin connections are open, and how many have ever been opened."""
    stats = site.edge.service.upstream_stats()[site.origin.url]
    return stats["connections_open"], stats["connects"]


async def start_held(site: CrowdedSite, method: bytes, *lines: bytes) -> Client:
    """Send a request that the origin holds, and return its client."""
    client = await site.edge.connect()
    client.send(method, b"/hold", lines)
    await poll_until(lambda: len(site.held) == 1)
    return client


async def abort(site: CrowdedSite, client: Client) -> None:
    """Close a client's connection, and wait until the engine has reacted."""
    count = site.edge.count("requests_in_flight")
    client.close()
    await poll_until(lambda: site.edge.count("requests_in_flight") < count)
    site.edge.service.wait_for_engine()


@pytest.mark.parametrize(
    ("method", "lines"),
    [(b"GET", ()), (b"GET", (b"Authorization: Basic eDp5",)), (b"POST", ())],
    ids=["miss", "authorized", "post"],
)
async def test_aborted_request_keeps_its_slot_until_the_origin_responds(
    origin: ScriptedOrigin, tmp_path: Path, method: bytes, lines: tuple[bytes, ...]
) -> None:
    async with open_site(tmp_path, origin, "connections_max = 1") as site:
        client = await start_held(site, method, *lines)
        waiting = site.browse(b"/page")
        await wait_until_queued(site, 1)
        await abort(site, client)
        assert count_connections(site) == (1, 1)
        assert origin.counts[b"/page"] == 0
        site.release_held()
        assert (await waiting).status == 200


async def test_aborted_request_loses_its_slot_at_the_first_byte_timeout(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    rules = 'connections_max = 1\ntimeouts.first_byte = "300ms"'
    async with open_site(tmp_path, origin, rules) as site:
        (await start_held(site, b"POST")).close()
        await poll_until(lambda: count_connections(site) == (0, 1))
        await site.hold(1)


async def test_aborted_request_closes_its_connection_if_there_is_no_limit(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_site(tmp_path, origin, "") as site:
        await abort(site, await start_held(site, b"POST"))
        assert count_connections(site) == (0, 1)


async def test_health_checks_do_not_wait_for_a_slot(origin: ScriptedOrigin, tmp_path: Path) -> None:
    origin.gives(b"/health", b"ok")
    rules = 'connections_max = 1\nhealth = { path = "/health", interval = "100ms" }'
    async with open_site(tmp_path, origin, rules) as site:
        await site.hold(1)
        # One check may have begun before the slot was taken.
        expected = origin.counts[b"/health"] + 2
        await poll_until(lambda: origin.counts[b"/health"] >= expected)


async def reload(site: CrowdedSite, directory: Path, rules: str) -> None:
    write_config(directory, site.origin.url, rules, "prediction.enabled = false")
    config = load_config({}, {}, directory=directory).config
    await site.edge.service.reload(make_edge_settings(config, "node"))


@pytest.mark.parametrize("before", ["", "connections_max = 2"], ids=["set", "lowered"])
async def test_reduced_limit_counts_the_requests_from_before_the_reload(
    origin: ScriptedOrigin, tmp_path: Path, before: str
) -> None:
    async with open_site(tmp_path, origin, before) as site:
        await site.hold(2)
        await reload(site, tmp_path, 'connections_max = 1\ntimeouts.queue = "50ms"')
        assert (await site.browse(b"/page")).status == 503
        site.held[0].set()
        await asyncio.wait(site.tasks[:2], return_when=asyncio.FIRST_COMPLETED)
        assert (await site.browse(b"/page")).status == 503


async def test_raised_limit_serves_the_queue(origin: ScriptedOrigin, tmp_path: Path) -> None:
    async with open_site(tmp_path, origin, "connections_max = 1") as site:
        await site.hold(1)
        waiting = site.browse(b"/page")
        await wait_until_queued(site, 1)
        await reload(site, tmp_path, "connections_max = 2")
        await poll_until(waiting.done)
        assert waiting.result().status == 200


async def test_limit_from_a_reload_applies_to_aborted_requests(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_site(tmp_path, origin, "") as site:
        client = await start_held(site, b"POST")
        await reload(site, tmp_path, "connections_max = 1")
        await abort(site, client)
        assert count_connections(site) == (1, 1)


async def test_new_limit_of_a_route_does_not_apply_to_its_site(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    rules = f'route = [{{ path = ["/hold"], origins = ["{origin.url}"], connections_max = 1 }}]'
    async with open_site(tmp_path, origin, "") as site:
        await reload(site, tmp_path, rules)
        await site.hold(1)
        site.browse(b"/hold?queued")
        await wait_until_queued(site, 1)
        assert (await site.browse(b"/page")).status == 200


@pytest.mark.parametrize(("open_files", "expected"), [(1_024, 170), (30_000, 5_000)])
def test_origin_limit_that_the_open_file_limit_causes_is_logged(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    open_files: int,
    expected: int,
) -> None:
    monkeypatch.setattr(fd_limits, "read_limit", lambda: open_files)
    write_config(tmp_path, "http://own", "")
    config = load_config({}, {}, directory=tmp_path).config
    startup_resources.warn_about_limits(config)
    (warning,) = [vars(each) for each in caplog.records if "open file limit" in each.message]
    (origin,) = make_edge_settings(config, "node").sites[0].list_origins()
    assert origin.connections_max == warning["origin_connections_max"] == expected
    assert not origin.has_configured_limit
