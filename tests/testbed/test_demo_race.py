"""The demo's simulated browsers and the proxy that serves their measurements, without nodes."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import itertools
import json
import time
from typing import TYPE_CHECKING

import pytest

from neuro.config.load import load_config
from neuro.testbed.cluster_state import ClusterLocation
from neuro.testbed.demo import browser, visitors
from neuro.testbed.demo.browser import Browser
from neuro.testbed.demo.race import SHIFT_PATH, Race
from neuro.testbed.demo.site import Site, find_resource
from neuro.testbed.demo.visitors import Cache, simulate_visitors
from neuro.testbed.demo_cluster import Demo
from neuro.testbed.failover_proxy import start_failover_proxy
from tests.support.node_process import DEADLINE_S
from tests.support.ports import reserve_ports

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

CACHEABLE = "Cache-Control: max-age=3600\r\n"


class Server:
    """Serves `responses`, which have a status, header lines and a body, or else the demo's site."""

    def __init__(self, responses: dict[str, tuple[int, str, bytes]] | None = None) -> None:
        self.responses = responses or {}
        (self.port,) = reserve_ports(1)
        self.requests: list[tuple[str, str]] = []
        """The client's address and the path."""

    @property
    def paths(self) -> list[str]:
        return [path for _, path in self.requests]

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Server]:
        server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        with contextlib.closing(server):
            yield self
            server.close_clients()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ends = (OSError, asyncio.IncompleteReadError, asyncio.CancelledError)
        with contextlib.closing(writer), contextlib.suppress(*ends):
            while head := (await reader.readuntil(b"\r\n\r\n")).decode():
                path = head.split()[1]
                _, _, length = head.partition("Content-Length: ")
                await reader.readexactly(int(length.split()[0]) if length else 0)
                self.requests.append((writer.get_extra_info("peername")[0], path))
                status, lines, body = self.responses.get(path) or read_site(path)
                start = f"HTTP/1.1 {status} -\r\n{lines}Content-Length: {len(body)}\r\n\r\n"
                writer.write(start.encode() + body)


def read_site(path: str) -> tuple[int, str, bytes]:
    if "." in path:
        return 200, CACHEABLE, b""
    resource = find_resource(Site(""), path, 0, "localhost")
    return (200, "", resource.body) if resource else (404, "", b"")


async def wait_until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(0.005)


@contextlib.asynccontextmanager
async def visiting(*caches: Cache, count_shifts: Callable[[], int] = int) -> AsyncIterator[None]:
    """Run one visitor, whose visits therefore follow each other."""
    task = asyncio.create_task(simulate_visitors(caches, "localhost", 1, count_shifts))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(visitors, "_PAUSE_S", (0, 0))
    monkeypatch.setattr(browser, "ROUND_TRIP_S", 0)


@pytest.mark.usefixtures("hurried")
async def test_both_caches_get_the_same_clicks_although_the_traffic_keeps_shifting() -> None:
    def list_clicks(server: Server) -> list[tuple[str, str]]:
        return [each for each in server.requests if each[1].endswith("/") or "photo" in each[1]]

    async with Server().running() as one, Server().running() as other:
        caches = [Cache([each.port]) for each in (one, other)]
        async with visiting(*caches, count_shifts=itertools.count().__next__):
            await wait_until(lambda: min(len(list_clicks(one)), len(list_clicks(other))) >= 60)
    assert list_clicks(one)[:60] == list_clicks(other)[:60]
    assert len({address for address, _ in one.requests}) > 1


@pytest.mark.usefixtures("hurried")
async def test_a_shift_changes_the_favorite_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(visitors, "_POSITION_EXPONENT", 100)

    async def find_first_click(shift_count: int) -> str:
        async with (
            Server().running() as server,
            visiting(Cache([server.port]), count_shifts=lambda: shift_count),
        ):
            await wait_until(lambda: sum(path.endswith("/") for path in server.paths) >= 2)
        return [path for path in server.paths if path.endswith("/")][1]

    assert await find_first_click(0) == "/alps/"
    assert await find_first_click(1) != "/alps/"


@pytest.mark.usefixtures("hurried")
@pytest.mark.parametrize(
    ("path", "status", "lines"),
    [("/", 503, ""), ("/view.png", 503, ""), ("/", 200, "Content-Encoding: br\r\n")],
)
async def test_a_quick_error_counts_as_a_timeout(path: str, status: int, lines: str) -> None:
    async with Server({path: (status, lines, b"")}).running() as server:
        cache = Cache([server.port])
        async with visiting(cache):
            await wait_until(lambda: cache.totals.clicks)
    assert cache.totals.failures == cache.totals.clicks
    assert cache.totals.wait_s >= cache.totals.clicks * browser.TIMEOUT_S


async def test_what_is_prefetched_on_the_last_page_counts_as_downloaded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each visit ends on its first page, which has no links."""
    monkeypatch.setattr(visitors, "_PAUSE_S", (0.05, 0.05))
    monkeypatch.setattr(browser, "ROUND_TRIP_S", 0)
    rules = {"prefetch": [{"tag": "now", "eagerness": "immediate", "urls": ["/unused"]}]}
    responses = {
        "/": (200, 'Speculation-Rules: "/rules"\r\n', b""),
        "/rules": (200, "", json.dumps(rules).encode()),
        "/unused": (200, "", bytes(100_000)),
    }
    async with Server(responses).running() as server:
        cache = Cache([server.port])
        async with visiting(cache):
            await wait_until(lambda: cache.totals.received_bytes > 10_000 * cache.totals.clicks)


def test_a_second_shift_within_one_period_is_ignored() -> None:
    shift = Race([], [], "localhost", 0).routes["POST", SHIFT_PATH]
    shift()
    assert len(json.loads(shift())["shifts_s"]) == 1


async def test_parallel_files_share_the_bandwidth_of_the_link() -> None:
    image = (200, CACHEABLE, bytes(browser.LINK_BITS_PER_S // 80))  # 100 ms
    page = (200, "", b'<img src="/a"><img src="/b">')
    async with Server({"/": page, "/a": image, "/b": image}).running() as server:
        with contextlib.closing(Browser([server.port], "localhost", "127.0.0.2")) as client:
            started_s = time.monotonic()
            await client.open_page("/")
            assert time.monotonic() - started_s >= 2 * browser.ROUND_TRIP_S + 0.19


@pytest.mark.usefixtures("hurried")
async def test_a_prefetched_page_and_its_preloaded_image_are_not_requested_again() -> None:
    rules = [
        {"tag": "now", "eagerness": "immediate", "urls": ["/next"]},
        {"tag": "hover", "eagerness": "moderate", "urls": ["/hovered"]},
    ]
    links = [f"Link: <{path}>; rel=preload; as=image\r\n" for path in ("/preload", "/declined")]
    responses = {
        "/": (200, 'Speculation-Rules: "/rules"\r\n' + "".join(links), b""),
        "/rules": (200, "", json.dumps({"prefetch": rules}).encode()),
        "/preload": (307, "Location: /image\r\n", b""),
        "/declined": (300, "", b""),
        "/image": (200, CACHEABLE, bytes(1_000)),
        "/next": (200, "", b'<img src="/image">'),
    }
    async with Server(responses).running() as server:
        with contextlib.closing(Browser([server.port], "localhost", "127.0.0.2")) as client:
            await client.open_page("/")
            await wait_until(lambda: "/next" in server.paths)
            await asyncio.gather(*client._speculations)
            await client.open_page("/next")
            assert client.received_bytes > 1_000
    assert sorted(server.paths) == sorted(responses)


async def test_the_proxy_responds_only_to_its_routes_and_only_to_the_dashboard() -> None:
    def send_all(port: int) -> list[bytes]:
        action = {"X-NeuroCache-Action": "1"}
        rebound = action | {"Host": "attacker.test"}
        requests = [("/node", action), ("/own", action), ("/own", {}), ("/own", rebound)]
        bodies = []
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            for path, headers in requests:
                connection.request("POST", path, b"a\r\n\r\nb", headers)
                bodies.append(connection.getresponse().read())
        return bodies

    (port,) = reserve_ports(1)
    async with Server(dict.fromkeys(("/node", "/own"), (200, "", b"node"))).running() as node:
        proxy = await start_failover_proxy(port, [node.port], {("POST", "/own"): lambda: b"proxy"})
        with contextlib.closing(proxy):
            assert await asyncio.to_thread(send_all, port) == [b"node", b"proxy", b"node", b"node"]


def test_the_plain_cache_has_the_same_size_and_origin_but_no_features(tmp_path: Path) -> None:
    location = ClusterLocation("demo", tmp_path)
    with location.locked():
        demo = Demo.plan(location, print, has_auto_ports=True)
    assert len(demo.plain_cache.state.nodes) == len(demo.cluster.state.nodes)
    assert demo.plain_cache.state.memory == demo.cluster.state.memory
    assert demo.plain_cache.state.origin_url == demo.cluster.state.origin_url
    for cluster, has_features in ((demo.cluster, True), (demo.plain_cache, False)):
        flags = {"node.data_dir": str(tmp_path)}
        config = load_config(flags, {}, directory=cluster.location.directory).config
        (site,) = config.sites
        features = (
            config.prediction.enabled and config.prediction.training,
            config.policy.online_learning,
            config.policy.adaptive_ttl,
            site.predictive_delivery,
            site.checks.origin_percent,
            site.stale[0].outdated_max,
        )
        assert {bool(each) for each in features} == {has_features}
